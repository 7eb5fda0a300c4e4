//! Runs the stories of `deployment.py` with the settings of each file in `deploy`.

use super::*;

fn deploy(story: &str, file: &str) {
    let root = env!("CARGO_MANIFEST_DIR");
    let mut test = Command::new("unshare");
    test.args([
        "--map-root-user",
        "--net",
        "--mount",
        "python3",
        "-B",
        &format!("{root}/tests/commands/serve/deployment.py"),
        story,
    ]);
    let printed = output(
        test.arg(format!("{root}/../deploy/{file}"))
            .arg(program::example("seats"))
            .arg(env!("CARGO_BIN_EXE_lovebird")),
    );
    // The progress lines of the tool follow, because they go to the standard error.
    assert!(printed.starts_with("passed\n"), "{printed}");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_find_each_other() {
    deploy("growth", "statefulset.yaml");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_return_after_a_restore() {
    deploy("restore", "statefulset.yaml");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_systemd_unit_return_after_a_restore() {
    deploy("restore", "seats.service");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_return_after_a_rescue() {
    deploy("rescue", "statefulset.yaml");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_systemd_unit_return_after_a_rescue() {
    deploy("rescue", "seats.service");
}
