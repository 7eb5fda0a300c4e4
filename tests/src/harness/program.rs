//! Paths of the programs that tests run. They are built with the same profile as the test.

use std::io::ErrorKind;
use std::path::PathBuf;

/// The path of the arithmetic example. Panics if it is not built.
pub fn arithmetic() -> PathBuf {
    built("examples/arithmetic", "cargo build --example arithmetic")
}

/// The path of the scheduler example. Panics if it is not built.
pub fn scheduler() -> PathBuf {
    built("scheduler", "cargo test --workspace --no-run")
}

/// The path of the tool `lovebird`. Panics if it is not built.
pub fn tool() -> PathBuf {
    built("lovebird", "cargo test --workspace --no-run")
}

/// The path of a link that runs this subcommand of `tests/extended/programs`. Panics if that program is not built.
pub fn named(subcommand: &str) -> PathBuf {
    let links = built("test-program", "cargo test --workspace --no-run").with_file_name("programs");
    let link = links.join(subcommand);
    std::fs::create_dir_all(&links).unwrap();
    match std::os::unix::fs::symlink("../test-program", &link) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => panic!("{}: {error}", link.display()),
        _ => link,
    }
}

fn built(name: &str, command: &str) -> PathBuf {
    // Cargo keeps this file in the folder of each profile, and the tests somewhere below it.
    let test = std::env::current_exe().unwrap();
    let program = test.ancestors().find(|folder| folder.join(".cargo-lock").exists()).unwrap().join(name);
    assert!(program.exists(), "{} is not built: run `{command}` with the same profile", program.display());
    program
}
