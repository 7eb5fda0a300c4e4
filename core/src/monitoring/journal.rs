//! Decides when to report that a trouble has begun or ended.
//!
//! Dashboards get every beginning and every end. The log gets at most one warning a minute for each trouble, and a line when a logged
//! trouble ends. If a trouble lasts, the log gets a reminder every ten minutes.

use std::time::Duration;

use super::sample::Sample;
use super::troubles::Trouble;
use crate::collections::SmallMap;
use crate::ports::throttle::LOG_INTERVAL;

const REMINDER_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    Info,
    Warning,
}

/// The sentences that one sample has caused.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    pub(crate) log: Vec<(Severity, String)>,
    pub(crate) dashboard: Vec<(Severity, String)>,
}

/// The troubles of one node. All times count from the start of the node.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    open: SmallMap<Trouble, OpenTrouble>,
    /// The time of the last warning about each trouble.
    warned: SmallMap<Trouble, Duration>,
}

#[derive(Debug, Default)]
struct OpenTrouble {
    text: String,
    first_seen: Duration,
    last_seen: Duration,
    has_begun: bool,
    is_logged: bool,
}

impl Journal {
    pub(crate) fn update(&mut self, now: Duration, sample: &Sample) -> Lines {
        let mut lines = Lines::default();
        let troubles = sample.troubles();
        self.open.retain(|trouble, open| {
            let lasts = troubles.contains_key(trouble) || now < open.last_seen + trouble.ends_after();
            if !lasts
                && open.has_begun
                && let Some(text) = sample.describe_end(*trouble)
            {
                lines.log.extend(open.is_logged.then(|| (Severity::Info, text.clone())));
                lines.dashboard.push((Severity::Info, text));
            }
            lasts
        });
        self.warned.retain(|_, warned| now < *warned + REMINDER_INTERVAL);
        for (trouble, text) in troubles {
            let open =
                self.open.entry(trouble).or_insert(OpenTrouble { first_seen: now, ..OpenTrouble::default() });
            (open.text, open.last_seen) = (text, now);
            if now < open.first_seen + trouble.begins_after() {
                continue;
            }
            if !std::mem::replace(&mut open.has_begun, true) {
                lines.dashboard.push((Severity::Warning, open.text.clone()));
            }
            if self.warned.get(&trouble).is_none_or(|warned| !open.is_logged && now >= *warned + LOG_INTERVAL)
            {
                open.is_logged = true;
                self.warned.insert(trouble, now);
                lines.log.push((Severity::Warning, open.text.clone()));
            }
        }
        lines
    }

    /// The current troubles. Each has its sentence once it has lasted long enough for operators to be told.
    pub(crate) fn findings(&self) -> Vec<(Trouble, Option<String>)> {
        self.open
            .iter()
            .map(|(trouble, open)| (*trouble, open.has_begun.then(|| open.text.clone())))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes one sample a second. Returns the log, and the number of lines for dashboards.
    fn run(seconds: u64, change: impl Fn(u64, &mut Sample)) -> (Vec<String>, usize) {
        let (mut journal, mut log, mut shown) = (Journal::default(), Vec::new(), 0);
        for second in 0..seconds {
            let mut sample = Sample {
                silences: [(2, Duration::ZERO)].into_iter().collect(),
                silence_max: Duration::from_secs(1),
                ..Sample::default()
            };
            change(second, &mut sample);
            let lines = journal.update(Duration::from_secs(second), &sample);
            log.extend(lines.log.iter().map(|(_, text)| format!("{second}: {text}")));
            shown += lines.dashboard.len();
        }
        (log, shown)
    }

    #[test]
    fn a_peer_that_comes_and_goes_is_logged_once_a_minute() {
        let (log, shown) = run(101, |second, sample| {
            sample.silences = [(2, Duration::from_secs(second % 2 * 5))].into_iter().collect()
        });
        let expected = ["1: lost", "2: regained", "61: lost", "62: regained"];
        assert_eq!(log, expected.map(|line| format!("{line} contact with node 2")));
        assert_eq!(shown, 100);
    }

    #[test]
    fn a_trouble_that_returns_and_stays_is_logged_later() {
        let (log, _) = run(700, |second, sample| sample.snapshot_fails = second != 1);
        let times: Vec<_> = log.iter().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(times, ["0", "1", "60", "660"]);
    }

    #[test]
    fn a_short_election_is_no_trouble() {
        let lines = run(9, |second, sample| sample.lacks_leader = second < 3);
        assert_eq!(lines, (Vec::new(), 0));
    }

    #[test]
    fn a_former_leader_does_not_claim_that_a_lost_peer_is_back() {
        let (log, _) = run(3, |second, sample| {
            sample.silences = (second == 0).then_some((2, LOG_INTERVAL)).into_iter().collect()
        });
        assert_eq!(log, ["0: lost contact with node 2"]);
    }
}
