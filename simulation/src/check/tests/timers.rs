//! Breaks the invariants of timers.

use lovebird_core::format::versions::Versions;

use super::*;

/// A command of this term. Its log time is ten times its log index.
fn command(index: u64, term: u64, timer_before: Option<u64>) -> ApplyResult {
    let record = record(index, index);
    ApplyResult { stamp: Stamp { term, time: 10 * index, ..record.stamp }, timer_before, ..record }
}

fn wake(index: u64, term: u64, timer_before: Option<u64>) -> ApplyResult {
    ApplyResult {
        name: None,
        command: Bytes::new(),
        reply: Bytes::new(),
        ..command(index, term, timer_before)
    }
}

fn apply_all<const N: usize>(records: [ApplyResult; N]) -> impl FnOnce(&Checker) {
    move |checker| {
        checker.on_versions(1, Versions::supported(1));
        for record in records {
            checker.on_apply(node(1), record);
        }
    }
}

#[test]
fn wake_without_a_due_timer_is_reported() {
    assert_violations(&[], apply_all([wake(1, 1, Some(10))]));
    assert_violations(&[Invariant::Timers], apply_all([wake(1, 1, Some(11))]));
    assert_violations(&[Invariant::Timers], apply_all([wake(1, 1, None)]));
}

#[test]
fn new_leader_that_overtakes_a_timer_is_reported() {
    let first = || command(1, 1, None);
    assert_violations(&[Invariant::Timers], apply_all([first(), command(2, 2, Some(15))]));
    assert_violations(&[], apply_all([first(), command(2, 2, Some(21))]));
    assert_violations(&[], apply_all([first(), wake(2, 2, Some(15)), command(3, 2, None)]));
    // The command that sets the timer may have been in flight.
    assert_violations(&[], apply_all([first(), command(2, 1, Some(15))]));
    // No node has reported rules that allow wakes.
    assert_violations(&[], |checker| {
        checker.on_versions(1, Versions::default());
        checker.on_apply(node(1), first());
        checker.on_apply(node(1), command(2, 2, Some(15)));
    });
}

#[test]
fn command_may_follow_a_wake_early_only_if_the_service_is_behind() {
    assert_violations(&[Invariant::Timers], apply_all([wake(1, 1, Some(5)), command(2, 1, Some(15))]));
    assert_violations(&[], apply_all([wake(1, 1, Some(5)), command(2, 1, Some(10))]));
}

#[test]
fn wake_in_place_of_a_command_is_reported() {
    let after_a_wake = |steps: fn(&Checker)| {
        move |checker: &Checker| {
            apply_all([wake(1, 1, Some(5))])(checker);
            steps(checker);
        }
    };
    fn received(command: Bytes) -> SubscriberRecord {
        SubscriberRecord { index: 1, term: 1, time: 10, command }
    }
    assert_violations(
        &[],
        after_a_wake(|checker| {
            checker.on_apply(node(2), wake(1, 1, Some(5)));
            checker.check_log_record(1, 1, Some(Bytes::new()));
            checker.on_subscriber_record(151, 0, &received(Bytes::new()));
            checker.check_final_log();
        }),
    );
    assert_violations(
        &[Invariant::EqualStates, Invariant::LogsMatch, Invariant::Subscription],
        after_a_wake(|checker| {
            checker.on_apply(node(2), command(1, 1, Some(5)));
            checker.check_log_record(1, 1, Some(record(1, 1).command));
            checker.on_subscriber_record(151, 0, &received(record(1, 1).command));
        }),
    );
    // A wake does not change the registers, but the replica has reported another digest.
    assert_violations(&[Invariant::EqualStates], after_a_wake(replay::<Register>));
}
