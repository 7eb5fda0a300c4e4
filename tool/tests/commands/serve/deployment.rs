//! Runs the suite `tests/python/deployment`, which follows the operator's recipes with each file in `deploy`.

use super::*;

fn deploy(test: &str) {
    let runner = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/python/run");
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_lovebird")).parent().unwrap();
    let test = format!("deployment.test_recipes.Recipes.{test}");
    let ended = Command::new(runner).arg(programs).arg(test).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()));
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_find_each_other() {
    deploy("test_stateful_set_growth");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_return_after_a_restore() {
    deploy("test_stateful_set_restore");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_systemd_unit_return_after_a_restore() {
    deploy("test_systemd_restore");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_return_after_a_rescue() {
    deploy("test_stateful_set_rescue");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_systemd_unit_return_after_a_rescue() {
    deploy("test_systemd_rescue");
}
