//! Gives a test a process of its own, for example to measure the whole process or to install a global subscriber.

use std::process::Command;

/// Set in the new process.
const IS_ALONE: &str = "LOVEBIRD_TEST_IS_ALONE";

/// Starts this test program again with only the calling test, and runs `test` there.
pub fn alone(test: impl FnOnce()) {
    through(&["env"], test);
}

/// Like [`alone`], in a network namespace of its own. Its loopback device is down at first.
pub fn in_own_network(test: impl FnOnce()) {
    through(&["unshare", "--map-root-user", "--net"], test);
}

/// Like [`alone`], with the right to mount file systems that only this test sees.
pub fn with_own_mounts(test: impl FnOnce()) {
    through(&["unshare", "--map-root-user", "--mount"], test);
}

/// Like [`alone`], with a C file of this package loaded before the C library.
pub fn with_shim(source: &str, test: impl FnOnce()) {
    if std::env::var_os(IS_ALONE).is_some() {
        return test();
    }
    let folder = tempfile::tempdir().unwrap();
    through(&["env", &crate::harness::shim::compile(source, folder.path())], test);
}

fn through(launcher: &[&str], test: impl FnOnce()) {
    if std::env::var_os(IS_ALONE).is_some() {
        return test();
    }
    // The test runner gives the thread of a test the name of that test.
    let name = std::thread::current().name().unwrap().to_owned();
    let mut command = Command::new(launcher[0]);
    let output = command
        .args(&launcher[1..])
        .arg(std::env::current_exe().unwrap())
        .args([&name, "--exact", "--include-ignored", "--nocapture"])
        .env(IS_ALONE, "")
        .output()
        .unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{out}{err}");
    assert!(output.status.success() && out.contains(" 1 passed"), "{name} has failed in its own process");
}
