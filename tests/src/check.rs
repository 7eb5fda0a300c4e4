//! Runs the plain check with a fixed seed.

use lovebird::check::{Failure, HasState, Workload};

/// Returns the failure, whose report must have all these words.
#[track_caller]
pub fn fails<S: HasState>(workload: Workload<S>, words: &[&str]) -> Failure {
    let failure = workload.seed(1).try_check().unwrap_err();
    let report = failure.to_string();
    println!("{report}\n");
    for word in words {
        assert!(report.contains(word), "the report lacks {word:?}");
    }
    failure
}

/// Returns the summary of a check that has passed, and that has restored some snapshots.
#[track_caller]
pub fn passes<S: HasState>(workload: Workload<S>) -> lovebird::check::Summary {
    let summary = workload.seed(1).command_count(2_000).try_check().unwrap();
    assert!(summary.commands >= 2_000 && summary.restores > 0, "{summary}");
    summary
}
