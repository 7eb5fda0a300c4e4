//! Breaks each invariant with a few direct calls to the checker. For each broken invariant, the checker must report this invariant and no
//! other invariant. The command `cargo sim bugs` tests the checker in another way: it runs a whole cluster with planted bugs.

mod timers;
mod versions;

use std::time::Duration;

use bytes::Bytes;
use lovebird_core::error::{Cause, ProposeError};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::service::Model;
use lovebird_core::service::context::Context;

use super::*;
use crate::service::{PreState, ProposalKind, Replica, Stamp, TaggedCommand};
use crate::workload::{Access, Register, Workload};

const INITIAL_DIGEST: u64 = 77;

const SESSION: Session = Session { number: 1, may_expire: false };
const EXPIRING_SESSION: Session = Session { number: 2, may_expire: true };

fn encode(value: &impl Serialize) -> Bytes {
    crate::service::encode::<<Register as Workload>::Machine>(value)
}

fn checker() -> Checker {
    Checker::new(Formatters::of::<Register>(), INITIAL_DIGEST, Retention::Stats)
}

fn name(number: u64) -> ProposalId {
    ProposalId { client: 101, number }
}

fn node(node: u64) -> Replica {
    Replica { node, run: 1, model: Model::StateMachine, newest: 2 }
}

/// Creates the record of a command that only reads, with the correct reply. `number` identifies the command. The record has the log index
/// `index` and the term 1.
fn record(index: u64, number: u64) -> ApplyResult {
    let (time, command) = (Duration::from_secs(index), Access::Read(0));
    ApplyResult {
        name: Some(name(number)),
        context: Context::new(ClusterId::default(), index, 1, time),
        stamp: Stamp { index, term: 1, time: index, random: 0, version: 1 },
        command: encode(&TaggedCommand {
            mark: ProposalKind::Plain,
            name: name(number),
            content: command,
            pre_state: None,
        }),
        reply: encode(&0_u64),
        digest: 1000 + index,
        timer_before: None,
        timer_after: None,
    }
}

fn full_wait() -> Wait {
    Wait { waited: Duration::from_secs(1), timeout: Duration::from_secs(1) }
}

fn unknown() -> ProposeResult {
    Err(ProposeError::Unknown { reason: String::new(), cause: Cause::Temporary, has_key: false })
}

fn not_committed() -> ProposeResult {
    Err(ProposeError::NotCommitted { reason: String::new(), cause: Cause::Temporary })
}

fn expired() -> ProposeResult {
    Err(ProposeError::Expired { reason: String::new() })
}

/// Reports a command and its acknowledgement to the checker.
fn acknowledged(checker: &Checker, number: u64, index: u64) {
    checker.on_send(name(number), ProposeMode::Session(SESSION), String::new);
    checker.on_result(name(number), full_wait(), &Ok((index, encode(&0_u64))));
}

#[track_caller]
fn assert_violations(expected: &[Invariant], steps: impl FnOnce(&Checker)) {
    let checker = checker();
    steps(&checker);
    let reported = checker.stats().violations;
    let found: Vec<Invariant> = reported.iter().map(|violation| violation.invariant).collect();
    assert_eq!(found, expected, "{reported:#?}");
}

#[test]
fn correct_history_has_no_violation() {
    assert_violations(&[], |checker| {
        checker.on_leader(1, 1);
        acknowledged(checker, 1, 1);
        acknowledged(checker, 2, 2);
        for replica in [node(1), node(2)] {
            checker.on_apply(replica, record(1, 1));
            checker.on_apply(replica, record(2, 2));
            checker.check_final_state(replica.node, 2, 1002);
        }
        checker.on_restore(node(3), 2, 1002, 1002);
        checker.check_log_record(1, 1, Some(record(1, 1).command));
        checker.check_final_log();
    });
}

#[test]
fn two_leaders_of_one_term_are_reported() {
    assert_violations(&[Invariant::OneLeader], |checker| {
        checker.on_leader(1, 4);
        checker.on_leader(2, 5);
        checker.on_leader(2, 4);
    });
    assert_violations(&[Invariant::OneLeader], |checker| {
        checker.on_leader(1, 4);
        checker.on_execute(node(2), 4);
    });
}

#[test]
fn apply_out_of_order_is_reported() {
    assert_violations(&[Invariant::AppliedInOrder], |checker| {
        checker.on_apply(node(1), record(1, 1));
        checker.on_apply(node(1), record(1, 1));
    });
    assert_violations(&[Invariant::AppliedInOrder], |checker| {
        checker.on_apply(node(1), record(1, 1));
        checker.on_apply(node(1), record(2, 2));
        checker.on_restore(node(1), 1, 1001, 1001);
    });
    // No replica applies log index 1 here. So the checker also reports a gap in the log indexes.
    assert_violations(&[Invariant::AppliedInOrder, Invariant::Consecutive], |checker| {
        checker.on_send(name(1), ProposeMode::NoSession, String::new);
        checker.on_result(name(1), full_wait(), &unknown());
        checker.on_apply(node(1), record(2, 1));
        checker.check_final_log();
    });
}

#[test]
fn term_or_time_that_goes_back_is_reported() {
    let earlier = |change: fn(&mut Stamp)| {
        move |checker: &Checker| {
            let (mut first, mut second) = (record(1, 1), record(2, 2));
            (first.stamp.term, first.stamp.time) = (5, 5);
            (second.stamp.term, second.stamp.time) = (5, 5);
            change(&mut second.stamp);
            checker.on_apply(node(1), first);
            checker.on_apply(node(1), second);
        }
    };
    assert_violations(&[], earlier(|_| {}));
    assert_violations(&[Invariant::Consecutive], earlier(|stamp| stamp.term = 4));
    assert_violations(&[Invariant::Consecutive], earlier(|stamp| stamp.time = 4));
}

#[test]
fn replicas_that_differ_are_reported_once_each() {
    let changes: [fn(&mut ApplyResult); 6] = [
        |applied| applied.timer_after = Some(5),
        |applied| applied.stamp.version = 2,
        |applied| applied.digest = 5,
        |applied| applied.reply = encode(&5_u64),
        |applied| applied.command = encode(&5_u64),
        |applied| applied.stamp.random = 5,
    ];
    for change in changes {
        assert_violations(&[Invariant::EqualStates], |checker| {
            let mut other = (record(1, 1), record(2, 2));
            change(&mut other.0);
            change(&mut other.1);
            checker.on_apply(node(1), record(1, 1));
            checker.on_apply(node(1), record(2, 2));
            checker.on_apply(node(2), other.0);
            checker.on_apply(node(2), other.1);
        });
    }
}

#[test]
fn snapshot_of_another_state_is_reported() {
    let restored = |index, captured, digest| {
        move |checker: &Checker| {
            checker.on_apply(node(1), record(1, 1));
            checker.on_restore(node(2), index, captured, digest);
        }
    };
    assert_violations(&[], restored(1, 1001, 1001));
    assert_violations(&[], restored(0, INITIAL_DIGEST, INITIAL_DIGEST));
    assert_violations(&[Invariant::EqualStates], restored(1, 5, 5));
    assert_violations(&[Invariant::EqualStates], restored(1, 1001, 5));
    assert_violations(&[Invariant::EqualStates], |checker| {
        checker.on_apply(node(1), record(1, 1));
        checker.check_final_state(1, 1, 5);
    });
}

#[test]
fn duplicate_command_is_reported() {
    assert_violations(&[Invariant::Once], |checker| {
        checker.on_apply(node(1), record(1, 1));
        checker.on_apply(node(1), record(2, 1));
    });
    assert_violations(&[Invariant::Once], |checker| {
        acknowledged(checker, 1, 1);
        checker.on_result(name(1), full_wait(), &Ok((1, encode(&5_u64))));
    });
    assert_violations(&[Invariant::Once], |checker| {
        checker.on_send(name(1), ProposeMode::Session(SESSION), String::new);
        checker.on_result(name(1), full_wait(), &Err(ProposeError::ReplyGone { index: None }));
    });
}

#[test]
fn lost_acknowledged_command_is_reported() {
    assert_violations(&[Invariant::AcknowledgedIsKept], |checker| {
        acknowledged(checker, 1, 1);
        checker.check_final_log();
    });
    assert_violations(&[Invariant::AcknowledgedIsKept], |checker| {
        acknowledged(checker, 1, 1);
        checker.on_apply(node(1), ApplyResult { reply: encode(&5_u64), ..record(1, 1) });
        checker.check_final_log();
    });
}

#[test]
fn unexpected_command_is_reported() {
    let reported = |results: &'static [fn() -> ProposeResult]| {
        move |checker: &Checker| {
            checker.on_send(name(1), ProposeMode::Session(SESSION), String::new);
            results.iter().for_each(|result| checker.on_result(name(1), full_wait(), &result()));
            checker.on_apply(node(1), record(1, 1));
            checker.check_final_log();
        }
    };
    assert_violations(&[], reported(&[unknown]));
    assert_violations(&[Invariant::RefusedIsGone], reported(&[not_committed]));
    // The client first gets the result "unknown", and then the result "not committed". Only the second result counts.
    assert_violations(&[Invariant::RefusedIsGone], reported(&[unknown, not_committed]));
    // In the first test, the client sent the command but got no result. In the second test, no client sent the command.
    assert_violations(&[Invariant::RefusedIsGone], reported(&[]));
    assert_violations(&[Invariant::RefusedIsGone], |checker| {
        checker.on_apply(node(1), record(1, 1));
        checker.check_final_log();
    });
}

#[test]
fn command_applied_after_expiry_is_reported() {
    let steps = |first: u64, second: u64| {
        move |checker: &Checker| {
            checker.on_send(name(1), ProposeMode::Session(EXPIRING_SESSION), String::new);
            checker.on_result(name(1), full_wait(), &expired());
            acknowledged(checker, 2, second);
            checker.on_apply(node(1), record(1, if first == 1 { 1 } else { 2 }));
            checker.on_apply(node(1), record(2, if first == 1 { 2 } else { 1 }));
            checker.check_final_log();
        }
    };
    assert_violations(&[], steps(1, 2));
    assert_violations(&[Invariant::RefusedIsGone], steps(2, 1));
    assert_violations(&[Invariant::Once], |checker| {
        checker.on_send(name(1), ProposeMode::Session(SESSION), String::new);
        checker.on_result(name(1), full_wait(), &expired());
    });
}

#[test]
fn session_that_is_out_of_order_is_reported() {
    assert_violations(&[Invariant::SessionOrder], |checker| {
        for number in [1, 2] {
            checker.on_send(name(number), ProposeMode::Session(SESSION), String::new);
        }
        checker.on_result(name(2), full_wait(), &Ok((1, encode(&0_u64))));
        checker.on_result(name(1), full_wait(), &Ok((2, encode(&0_u64))));
        checker.on_apply(node(1), record(1, 2));
        checker.on_apply(node(1), record(2, 1));
        checker.check_final_log();
    });
}

#[test]
fn index_below_an_observed_index_is_reported() {
    assert_violations(&[Invariant::Linearizable], |checker| {
        acknowledged(checker, 1, 5);
        acknowledged(checker, 2, 3);
    });
    for invariant in [Invariant::Linearizable, Invariant::ReadsNeverGoBack] {
        assert_violations(&[invariant], |checker| {
            let request =
                ReadRequest { kind: "some", client: 101, query: encode(&0_u64), index_min: 5, invariant };
            let context = checker.store_context(record(1, 1).context);
            checker.on_answer(1, request.clone(), 5, encode(&0_u64), context);
            checker.on_answer(2, request, 4, encode(&0_u64), context);
        });
    }
}

#[test]
fn error_before_the_timeout_is_reported() {
    let early = Wait { waited: Duration::from_millis(999), ..full_wait() };
    for mode in [ProposeMode::Session(SESSION), ProposeMode::Key { may_expire: false }] {
        for result in [unknown(), not_committed()] {
            assert_violations(&[Invariant::NoEarlyError], |checker| {
                checker.on_send(name(1), mode, String::new);
                checker.on_result(name(1), early, &result);
            });
        }
    }
    assert_violations(&[], |checker| {
        checker.on_send(name(1), ProposeMode::NoSession, String::new);
        checker.on_result(name(1), early, &unknown());
    });
}

#[test]
fn subscription_with_a_gap_or_another_record_is_reported() {
    fn received(index: u64, number: u64) -> SubscriberRecord {
        SubscriberRecord { index, term: 1, time: index, command: record(index, number).command }
    }
    let follows = |steps: fn(&Checker)| {
        move |checker: &Checker| {
            checker.on_subscribe(151);
            for index in 1..=3 {
                checker.on_apply(node(1), record(index, index));
            }
            steps(checker);
        }
    };
    assert_violations(
        &[],
        follows(|checker| {
            checker.on_subscriber_record(151, 0, &received(1, 1));
            checker.on_subscriber_state(151, 2, 3, 3, 1003);
            checker.check_subscribers(3, &[]);
        }),
    );
    let violations: [fn(&Checker); 7] = [
        |checker| checker.on_subscriber_record(151, 0, &received(2, 2)),
        |checker| checker.on_subscriber_record(151, 1, &received(1, 1)),
        |checker| checker.on_subscriber_record(151, 0, &received(1, 2)),
        |checker| checker.on_subscriber_record(151, 0, &SubscriberRecord { term: 2, ..received(1, 1) }),
        |checker| checker.on_subscriber_record(151, 0, &SubscriberRecord { time: 2, ..received(1, 1) }),
        |checker| checker.on_subscriber_state(151, 3, 2, 2, 1002),
        |checker| checker.on_subscriber_purged(151, 1, 2),
    ];
    for steps in violations {
        assert_violations(&[Invariant::Subscription], follows(steps));
    }
    assert_violations(
        &[Invariant::Subscription],
        follows(|checker| checker.on_subscriber_state(151, 1, 3, 2, 1002)),
    );
    assert_violations(
        &[Invariant::EqualStates],
        follows(|checker| checker.on_subscriber_state(151, 1, 3, 3, 5)),
    );
    assert_violations(&[Invariant::Liveness], follows(|checker| checker.check_subscribers(3, &[])));
    assert_violations(&[], follows(|checker| checker.check_subscribers(3, &[151])));
}

#[test]
fn command_applied_to_another_state_is_reported() {
    let pre_state = PreState { stamp: record(1, 1).stamp, digest: 5 };
    assert_violations(&[], |checker| checker.check_fence(1, name(1), pre_state, pre_state));
    assert_violations(&[Invariant::Fence], |checker| {
        checker.check_fence(1, name(1), pre_state, PreState { digest: 6, ..pre_state })
    });
    let later = PreState { stamp: record(2, 1).stamp, ..pre_state };
    assert_violations(&[Invariant::Fence], |checker| checker.check_fence(1, name(1), pre_state, later));
}

#[test]
fn log_mismatch_is_reported() {
    let held = |command: Option<Bytes>| {
        move |checker: &Checker| {
            checker.on_apply(node(1), record(1, 1));
            checker.check_log_record(1, 1, command);
        }
    };
    assert_violations(&[], held(Some(record(1, 1).command)));
    assert_violations(&[Invariant::LogsMatch], held(Some(record(1, 2).command)));
    assert_violations(&[Invariant::LogsMatch], held(None));
    assert_violations(&[Invariant::LogsMatch], |checker| checker.check_model(1, false, name(1)));
}

/// A replica has applied a write to a register.
fn written(reply: u64, digest: u64) -> ApplyResult {
    let command = TaggedCommand {
        mark: ProposalKind::Plain,
        name: name(1),
        content: Access::Write(0, 3),
        pre_state: None,
    };
    ApplyResult { command: encode(&command), reply: encode(&reply), digest, ..record(1, 1) }
}

#[test]
fn replay_mismatch_is_reported() {
    use lovebird_core::service::state_machine::StateMachine;

    let mut machine = Register::machine();
    machine.apply(&record(1, 1).context, Access::Write(0, 3));
    let digest = Register::digest(&machine);
    let replayed = |applied: ApplyResult, index: u64, answer: u64| {
        move |checker: &Checker| {
            checker.on_apply(node(1), applied);
            let invariant = Invariant::Linearizable;
            let request =
                ReadRequest { kind: "stale", client: 101, query: encode(&0_u64), index_min: 0, invariant };
            checker.on_answer(
                1,
                request,
                index,
                encode(&answer),
                checker.store_context(record(1, 1).context),
            );
            replay::<Register>(checker);
        }
    };
    assert_violations(&[], replayed(written(0, digest), 1, 3));
    assert_violations(&[], replayed(written(0, digest), 0, 0));
    assert_violations(&[Invariant::EqualStates], replayed(written(1, digest), 1, 3));
    assert_violations(&[Invariant::EqualStates], replayed(written(0, digest + 1), 1, 3));
    assert_violations(&[Invariant::Linearizable], replayed(written(0, digest), 1, 0));
    assert_violations(&[Invariant::Linearizable], replayed(written(0, digest), 0, 3));
    assert_violations(&[Invariant::Linearizable], replayed(written(0, digest), 2, 3));
}

#[test]
fn divergence_names_both_replicas_and_a_decimal_log_index() {
    let checker = checker();
    checker.on_apply(node(3), record(85, 1));
    checker.on_apply(node(2), ApplyResult { digest: 5, ..record(85, 1) });
    let violations = checker.stats().violations;
    let divergence = violations.iter().find(|violation| violation.invariant == Invariant::EqualStates);
    let message = &divergence.expect("the digests differ").message;
    assert!(message.contains("node 2 applied") && message.contains("node 3 applied"), "{message}");
    // The index appears in the summary, and in the context of each replica.
    assert_eq!(message.matches("log index 85").count(), 3, "{message}");
}
