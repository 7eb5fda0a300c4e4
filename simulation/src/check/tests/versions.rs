//! Breaks the invariants of versions.

use lovebird_core::format::versions::Versions;
use lovebird_core::ports::transport::Change;

use super::*;

const HOLD: Change = Change::Hold { version: 1 };

fn acknowledge_hold(checker: &Checker) {
    checker.on_operator_request(&HOLD);
    checker.on_operator_result("hold", Some(HOLD), Ok(None));
}

fn switch(checker: &Checker) {
    checker.on_versions(1, Versions::supported(2));
}

#[test]
fn version_above_an_acknowledged_hold_is_reported() {
    fn release(checker: &Checker) {
        checker.on_operator_request(&Change::Release);
    }
    let in_order =
        |steps: &'static [fn(&Checker)]| move |checker: &Checker| steps.iter().for_each(|step| step(checker));
    assert_violations(&[Invariant::Versions], in_order(&[acknowledge_hold, switch]));
    assert_violations(&[Invariant::Versions], in_order(&[switch, acknowledge_hold]));
    assert_violations(&[], in_order(&[|checker| checker.on_operator_request(&HOLD), switch]));
    assert_violations(&[], in_order(&[acknowledge_hold, release, switch]));
    // The earlier request may arrive later.
    assert_violations(&[], in_order(&[release, acknowledge_hold, switch]));
}

#[test]
fn record_or_snapshot_of_the_wrong_version_is_reported() {
    let checks = |version| {
        move |checker: &Checker| {
            checker.check_build(node(1), version);
            checker.check_command_version(1, Stamp { version: 2, ..record(1, 1).stamp }, version);
            checker.check_snapshot_version("node 1", 2, version);
        }
    };
    assert_violations(&[], checks(2));
    assert_violations(&[Invariant::Versions; 3], checks(3));
}

#[test]
fn command_may_be_refused_at_once_only_before_its_version() {
    fn refuse(checker: &Checker) {
        let reason = "the command needs version 2 of the service".to_owned();
        let early = Wait { waited: Duration::ZERO, ..full_wait() };
        checker.on_send(name(1), ProposeMode::Session(SESSION), String::new);
        checker.on_result(name(1), early, &Err(ProposeError::NotCommitted { reason, cause: Cause::Refused }));
    }
    assert_violations(&[], refuse);
    assert_violations(&[Invariant::NoEarlyError], |checker| {
        switch(checker);
        refuse(checker);
    });
}
