//! Checks that the tool changes nothing and needs only read permission. [`tool`](super::support::tool) also checks after each run that
//! nothing has changed.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use lovebird_storage::{Log, RealDisk};

use super::support::*;

const COMMANDS: [&[&str]; 4] = [&["verify"], &["list"], &["dump"], &["dump", "--operations"]];

/// A user without special rights. For root, file permissions have no effect, and many containers run these tests as root.
const NOBODY: u32 = 65534;

/// Removes the write permission from everything in a directory.
fn protect(dir: &Path) {
    for path in directory_contents(dir).keys() {
        let mode = if path.is_dir() { 0o555 } else { 0o444 };
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
}

/// Restores the permissions, so that the directory can be removed.
fn release(dir: &Path) {
    for path in directory_contents(dir).keys() {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
}

#[test]
fn tool_needs_only_read_permission() {
    let (node, own) = (node(), tempfile::tempdir().unwrap());
    tear(node.path());
    protect(node.path());
    // Copy the tool to a directory where every user may run it.
    let copy = own.path().join("lovebird-log");
    fs::copy(TOOL, &copy).unwrap();
    for path in [own.path(), &copy] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    let run = |program: &Path, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments);
        if fs::metadata(own.path()).unwrap().uid() == 0 {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.output().unwrap()
    };
    let dir = node.path().to_str().unwrap();
    let before = directory_contents(node.path());
    // Check the test itself: this user must not have write permission.
    let lock = format!("{dir}/identity");
    assert!(
        !run(Path::new("sh"), &["-c", &format!(": >> {lock}")]).status.success(),
        "the file must not be writable"
    );
    for arguments in COMMANDS {
        let printed = ToolOutput::of(run(&copy, &[arguments, &[dir]].concat()));
        assert_eq!(printed.code, 1, "{arguments:?}: {printed:?}");
        assert!(!printed.errors.contains("ermission"), "{arguments:?}: {printed:?}");
    }
    assert_eq!(directory_contents(node.path()), before);
    release(node.path());
}

#[test]
fn tool_does_not_remove_files_that_opening_the_log_would_remove() {
    let node = node();
    tear(node.path());
    fs::write(node.path().join("log/0000000000000001.spare"), b"LBIRDLOG").unwrap();
    fs::write(node.path().join("snapshots/group-0/00000000.partial"), b"LBIRDSNP").unwrap();
    fs::remove_file(node.path().join("lock")).unwrap();
    for arguments in COMMANDS {
        assert_eq!(tool(arguments, node.path()).code, 1);
    }
    assert!(!node.path().join("lock").exists(), "the tool must not take a lock");
    // Opening the log changes some files. Check that the function `directory_contents` detects these changes, because all tests in this
    // file depend on this function.
    let before = directory_contents(node.path());
    drop(Log::open(Arc::new(RealDisk), &node.path().join("log"), &options()).unwrap());
    assert_ne!(directory_contents(node.path()), before);
}
