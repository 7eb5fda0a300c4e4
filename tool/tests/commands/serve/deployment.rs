//! Runs `deployment.py` with the settings of each file in `deploy`.

use super::*;

fn deploy(file: &str) {
    let root = env!("CARGO_MANIFEST_DIR");
    let mut test = Command::new("unshare");
    test.args([
        "--map-root-user",
        "--net",
        "--mount",
        "python3",
        "-B",
        &format!("{root}/tests/commands/serve/deployment.py"),
    ]);
    let printed = output(
        test.arg(format!("{root}/../deploy/{file}"))
            .arg(program::example("seats"))
            .arg(env!("CARGO_BIN_EXE_lovebird")),
    );
    assert!(printed == "passed\n", "{printed}");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_stateful_set_find_each_other() {
    deploy("statefulset.yaml");
}

#[test]
#[ignore = "slow"]
fn the_nodes_of_the_systemd_unit_find_each_other() {
    deploy("seats.service");
}
