//! The scorecard of the plain check, with fixed seeds. `.ci/run scorecard` runs more commands, and the simulator.
#![cfg(not(madsim))]

use std::process::Command;

use lovebird_scorecard::{Card, correct, everyday_types, mistakes};

fn assert_as_expected(cards: &[Card], flags: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_scorecard"))
        .env_remove("LOVEBIRD_CHECK_COMMANDS")
        .args(flags)
        .args(cards.iter().map(|card| card.name))
        .output()
        .expect("the program starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    assert!(text.contains(&format!("{0} of {0} cards", cards.len())), "{text}");
}

#[test]
#[ignore = "slow"]
fn each_mistake_is_named_and_shrunk() {
    assert_as_expected(&mistakes(), &[]);
}

#[test]
#[ignore = "slow"]
fn correct_services_pass() {
    assert_as_expected(&correct(), &["--commands=1000"]);
}

#[test]
#[ignore = "slow"]
fn everyday_types_raise_no_false_alarm() {
    assert_as_expected(&everyday_types(), &["--commands=3000"]);
}
