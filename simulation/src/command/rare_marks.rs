//! Chooses the mark at which a sweep injects a fault into the second run of a seed.

use std::collections::{BTreeMap, BTreeSet};

use lovebird_core::sometimes::points;

use crate::plan::Rng;

/// The library's crates that have marks.
const LIBRARY: &[&str] = &[
    "lovebird",
    "lovebird_core",
    "lovebird_feeds",
    "lovebird_simulation",
    "lovebird_storage",
    "lovebird_transport",
];

/// The marks that the nodes have reached in one run, each with the time of one visit in milliseconds.
pub(super) type Visits = BTreeMap<String, u64>;

/// What a sweep knows about the marks.
#[derive(Default)]
pub(super) struct RareMarks {
    /// The marks in the user's code.
    own: BTreeSet<&'static str>,
    tallies: BTreeMap<String, Tally>,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    /// The runs that have reached the mark.
    runs: u64,
    /// How often the mark was chosen.
    faults: u64,
}

impl RareMarks {
    pub(super) fn of_program() -> RareMarks {
        let own = points().into_iter().filter(|point| !LIBRARY.contains(&point.crate_name()));
        RareMarks { own: own.map(|point| point.what()).collect(), ..RareMarks::default() }
    }

    /// Counts the marks of one run.
    pub(super) fn count(&mut self, visits: &Visits) {
        for mark in visits.keys() {
            self.tallies.entry(mark.clone()).or_default().runs += 1;
        }
    }

    /// Chooses the one of `visits` that the fewest runs have reached. Each choice makes a mark count as more common,
    /// so that the others get their turn.
    ///
    /// The library has hundreds of marks, which would crowd out those of the user. So for half of the seeds, the
    /// user's marks come first.
    pub(super) fn choose<'a>(&mut self, seed: u64, visits: &'a Visits) -> Option<&'a String> {
        let mut rng = Rng::new(seed, 42);
        let prefers_own = rng.coin_flip();
        let mark = visits.keys().min_by_key(|mark| {
            let Tally { runs, faults } = self.tallies.get(*mark).copied().unwrap_or_default();
            let must_wait = prefers_own && !self.own.contains(mark.as_str());
            (must_wait, runs * (1 + faults), rng.any())
        })?;
        self.tallies.entry(mark.clone()).or_default().faults += 1;
        Some(mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visits(marks: &[&str]) -> Visits {
        marks.iter().map(|mark| ((*mark).to_owned(), 0)).collect()
    }

    /// One of ten runs reaches the rare mark. Returns how many of 100 seeds with both marks choose the common one.
    fn turns_of_common_mark(mut marks: RareMarks) -> usize {
        let both = visits(&["common", "rare"]);
        marks.count(&both);
        (0..9).for_each(|_| marks.count(&visits(&["common"])));
        (0..100).filter(|seed| marks.choose(*seed, &both).is_some_and(|mark| mark == "common")).count()
    }

    #[test]
    fn a_mark_that_is_ten_times_rarer_gets_ten_times_more_faults() {
        assert_eq!(turns_of_common_mark(RareMarks::default()), 9);
    }

    #[test]
    fn a_common_mark_of_the_user_gets_half_of_the_faults() {
        let turns = turns_of_common_mark(RareMarks { own: ["common"].into(), ..RareMarks::default() });
        assert!((35..65).contains(&turns), "{turns}");
    }

    #[test]
    fn no_mark_of_the_library_counts_as_the_users() {
        assert_eq!(RareMarks::of_program().own, BTreeSet::new());
    }
}
