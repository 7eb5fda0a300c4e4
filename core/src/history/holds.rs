//! Finds the history that feeds still need.
//!
//! A feed of events needs a replay, and so a state before its cursor. Therefore a hold keeps whole [stretches](super::keep). With snapshots
//! at 100, 200 and 300, the last record at 350, and one byte for each record:
//!
//! | the feed's cursor | its cap | the history begins at | |
//! |---:|---:|---:|---|
//! | 230 | 1,000 | 200 | the newest state before the cursor |
//! | 130 | 200 | 100 | the 150 bytes after 200 do not fill the cap |
//! | 130 | 100 | 200 | they do, so the feed is lost |
//!
//! A lost feed still holds its cap. So a node that has an outdated cursor never deletes too much.

use crate::ports::extension::Hold;
use crate::ports::past::Base;

/// The position of the oldest base that a hold needs. `log_bytes` returns the size of the entries after a base.
pub(super) fn oldest_held(hold: Hold, bases: &[Base], log_bytes: impl Fn(&Base) -> u64) -> usize {
    let is_needed = |pair: &[Base]| hold.after < pair[1].index && log_bytes(&pair[1]) < hold.bytes;
    bases.windows(2).position(is_needed).unwrap_or(bases.len().saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_keeps_the_state_before_its_cursor_as_long_as_its_cap_allows() {
        let bases = [0, 100, 200, 300].map(|index| Base { index, ..Base::default() });
        let begins =
            |(after, bytes)| bases[oldest_held(Hold { after, bytes }, &bases, |base| 350 - base.index)].index;
        let holds =
            [(230, 1000), (130, 200), (130, 100), (200, 1000), (199, 1000), (0, 1000), (0, 0), (350, 1000)];
        assert_eq!(holds.map(begins), [200, 100, 200, 200, 100, 0, 300, 300]);
    }
}
