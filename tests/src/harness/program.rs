//! Paths of the programs that tests run. They are built with the same profile as the test.

use std::path::PathBuf;

/// The path of the arithmetic example. Panics if it is not built.
pub fn arithmetic() -> PathBuf {
    example("arithmetic")
}

/// The path of `tests/programs/points`, a service in two builds. Panics if it is not built.
pub fn points() -> PathBuf {
    example("points")
}

/// The path of an example. Panics if it is not built.
pub fn example(name: &str) -> PathBuf {
    // Tests are in target/<profile>/deps/<test>-<hash>, examples in target/<profile>/examples/<example>.
    let test = std::env::current_exe().unwrap();
    let profile = test.parent().and_then(|deps| deps.parent()).unwrap();
    let program = profile.join("examples").join(format!("{name}{}", std::env::consts::EXE_SUFFIX));
    assert!(
        program.exists(),
        "{} is not built: `cargo test --workspace` builds it, `cargo test --test …` does not; run \
         `cargo build --workspace --example {name}` with the same profile",
        program.display(),
    );
    program
}
