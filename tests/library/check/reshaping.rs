//! A reshape of a service whose queries have no key.

use lovebird::check::Reshaping;
use lovebird_tests::services::scripted::{COUNTING, Rules};

fn reshape_into(new: Rules) {
    Reshaping::without_shards(|| COUNTING.service::<1>(), move || new.service::<2>())
        .commands([1, 2])
        .queries([0])
        .check();
}

#[test]
fn one_group_needs_no_keys() {
    reshape_into(COUNTING);
}

#[test]
#[should_panic(expected = "group 0 answers 0 with [0], but the old group with [2]")]
fn lost_data_is_found_without_keys() {
    reshape_into(Rules { restore: |_, _| {}, ..COUNTING });
}
