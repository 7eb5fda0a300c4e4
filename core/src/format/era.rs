//! Eras: ranges of terms that tell a reader where a log has forked. **This is a data format.**
//!
//! After an import or a rescue, the log indexes of the lost records name new records. So each group then jumps
//! to the terms of a new era, and a record's term shows on which side of the fork it was written. A log that has
//! never forked is in era 0.
//!
//! The new era must also be later than the eras of the lost records, which no file knows: an operator may have
//! restored the same backup before. Therefore, an era is the time of its fork, in seconds.

const TERMS_PER_ERA: u64 = 1 << 20;

/// An era that begins at a cut uses only the upper half of its terms.
const FIRST_TERM_AFTER_CUT: u64 = TERMS_PER_ERA / 2;

/// Eras count from 2025, so that they fit into 31 bits until 2093. Their terms then stay exact in JSON, too.
const ORIGIN_UNIX_SECONDS: u64 = 1_735_689_600;

/// Says how the groups of a new cluster fit together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fork {
    /// All logs end at the same instant, so each cursor that a group stores is valid in the other groups.
    AtCut,
    /// Each log ends at an instant of its own.
    Uneven,
}

/// The era to which a term belongs.
pub fn of(term: u64) -> u64 {
    term / TERMS_PER_ERA
}

/// The term with which a log continues after a fork, or `None` if no era is left after `last_term`.
pub fn first_term(last_term: u64, fork: Fork, unix_time_ns: u64) -> Option<u64> {
    let by_clock = (unix_time_ns / 1_000_000_000).saturating_sub(ORIGIN_UNIX_SECONDS);
    let first = by_clock.max(of(last_term) + 1).checked_mul(TERMS_PER_ERA)?;
    match fork {
        Fork::AtCut => Some(first + FIRST_TERM_AFTER_CUT),
        Fork::Uneven => Some(first),
    }
}

/// Whether the last fork before this term was [at a cut](Fork::AtCut).
pub fn began_at_cut(term: u64) -> bool {
    of(term) > 0 && term % TERMS_PER_ERA >= FIRST_TERM_AFTER_CUT
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::position::TERMS_PER_LIFE;

    fn at(seconds: u64) -> u64 {
        (ORIGIN_UNIX_SECONDS + seconds) * 1_000_000_000
    }

    #[test]
    fn each_restore_of_one_backup_begins_a_later_era() {
        assert_eq!(first_term(7, Fork::AtCut, at(100)).map(of), Some(100));
        assert_eq!(first_term(7, Fork::AtCut, at(101)).map(of), Some(101));
    }

    #[test]
    fn a_clock_that_is_behind_still_gives_a_new_era() {
        let restored = first_term(7, Fork::AtCut, at(100)).unwrap();
        assert_eq!(first_term(restored, Fork::Uneven, 0).map(of), Some(101));
        assert_eq!(first_term(u64::MAX, Fork::Uneven, 0), None);
    }

    #[test]
    fn a_cut_is_remembered_through_elections_until_records_may_be_lost_again() {
        let restored = first_term(7, Fork::AtCut, at(100)).unwrap();
        assert!(!began_at_cut(7));
        assert!(began_at_cut(restored + 1_000));
        assert!(!began_at_cut(first_term(restored, Fork::Uneven, at(200)).unwrap()));
        assert!(!began_at_cut(restored.next_multiple_of(TERMS_PER_LIFE)));
    }
}
