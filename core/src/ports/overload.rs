//! Decides how long a call may wait behind other calls.
//!
//! A burst is no overload, so a call may wait for most of its timeout. But once a call would wait longer, more calls arrive than can be
//! served, and a long queue would only delay all of them. From then on, a call may wait only for a moment, until the refusals have ended.

use std::time::Duration;

use crate::ports::runtime::Instant;

/// No call is refused for a wait that is shorter than this.
pub(crate) const WAIT_MIN: Duration = Duration::from_millis(500);

/// A shorter wait does not begin an overload. So an impatient caller cannot have others refused, who could wait.
const FIRST_WAIT_MIN: Duration = Duration::from_millis(3500);

/// An overload ends this long after its last refusal. A slight one needs some time to fill the queue again.
const CALM: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    ends: Option<Instant>,
}

impl Overload {
    pub(crate) fn lasts(&self, now: Instant) -> bool {
        self.ends.is_some_and(|ends| now < ends)
    }

    /// Whether a call with this timeout is refused instead of waiting for this time.
    pub(crate) fn refuses(&mut self, wait: Duration, timeout: Duration, now: Instant) -> bool {
        let lasts = self.lasts(now);
        let patience = if lasts { timeout / 10 } else { timeout / 4 * 3 };
        let is_refused = wait > patience.max(WAIT_MIN);
        if is_refused && (lasts || wait > FIRST_WAIT_MIN) {
            self.ends = Some(now + CALM);
        }
        is_refused
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn calls_wait_long_in_a_burst_and_shortly_in_an_overload() {
        let start = Instant::now();
        let mut overload = Overload::default();
        let ms = Duration::from_millis;
        for (at, wait, timeout, is_refused) in [
            (0, 3_700, 5_000, false),
            (0, 400, 10, false),
            (0, 1_500, 1_000, true),
            (0, 1_500, 5_000, false),
            (0, 3_800, 5_000, true),
            (900, 600, 5_000, true),
            (1_800, 400, 5_000, false),
            (1_800, 5_000, 60_000, false),
            (6_000, 3_700, 5_000, false),
        ] {
            assert_eq!(
                overload.refuses(ms(wait), ms(timeout), start + ms(at)),
                is_refused,
                "{wait} ms at {at} ms"
            );
        }
    }
}
