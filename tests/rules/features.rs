//! Cargo gives a program the features that any of its dependencies asks for.

use std::collections::BTreeSet;
use std::process::Command;

/// The dependencies of a package, with their features.
fn tree(package: &str, features: &[&str]) -> String {
    cargo_tree(&[&["--edges=normal", "--package", package], features].concat())
}

/// The crates that `cargo test` compiles with these arguments, each with its features.
fn tested_crates(arguments: &[&str]) -> BTreeSet<String> {
    let tree = cargo_tree(&[&["--prefix=none"], arguments].concat());
    tree.lines().map(|line| line.trim_end_matches("(*)").trim().to_owned()).collect()
}

fn cargo_tree(arguments: &[&str]) -> String {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--format={p} {f}"])
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    String::from_utf8_lossy(&tree.stdout).into_owned()
}

/// Whether a package turns on serde_json's `preserve_order`, which changes the order of JSON in a user's state.
fn preserves_order(package: &str, features: &[&str]) -> bool {
    tree(package, features).contains("preserve_order")
}

#[test]
#[ignore = "slow"]
fn a_program_without_default_features_gets_the_same_crates_as_any_other() {
    for package in ["lovebird", "lovebird-transport"] {
        assert_eq!(tree(package, &["--no-default-features"]), tree(package, &[]));
    }
}

#[test]
#[ignore = "slow"]
fn only_a_default_feature_of_the_webhook_changes_the_order_of_json_in_a_server() {
    assert!(preserves_order("lovebird-webhook", &[]), "programs of earlier releases rely on it");
    assert!(!preserves_order("lovebird-webhook", &["--no-default-features"]));
    for package in ["lovebird", "lovebird-sqlite", "lovebird-redb", "lovebird-postgres", "lovebird-columns"] {
        assert!(!preserves_order(package, &["--all-features"]), "{package}");
    }
}

#[test]
#[ignore = "slow"]
fn a_newcomers_commands_compile_no_heavy_crate() {
    let crates = tested_crates(&[]);
    let has = |name: &str| crates.iter().any(|line| line.split(' ').next() == Some(name));
    assert!(has("openraft"));
    for heavy in ["redb", "rusqlite", "tokio-postgres", "parquet", "criterion", "protox", "rcgen"] {
        assert!(!has(heavy), "`cargo test` compiles {heavy}: its tests belong into tests/extended");
    }
}

#[test]
#[ignore = "slow"]
fn only_a_program_that_asks_for_schemas_compiles_schemars() {
    for package in ["lovebird", "lovebird-feeds", "lovebird-sqlite", "lovebird-postgres"] {
        assert!(tree(package, &["--features=schemas"]).contains("schemars"), "{package}");
        assert!(!tree(package, &[]).contains("schemars"), "{package}");
    }
    for package in
        ["lovebird-redb", "lovebird-webhook", "lovebird-kafka", "lovebird-tool", "lovebird-simulation"]
    {
        assert!(!tree(package, &["--target=all"]).contains("schemars"), "{package}");
    }
    assert!(
        !tree("lovebird", &["--features=serve,probes,shared-port,protobuf,proptest"]).contains("schemars")
    );
    assert!(!cargo_tree(&[]).contains("schemars"), "a newcomer's `cargo test` compiles it");
}

/// `.ci/run` runs `cargo test` with the same features, and then `cargo test --workspace`.
#[test]
#[ignore = "slow"]
fn the_tests_of_the_workspace_reuse_all_that_a_newcomers_tests_have_compiled() {
    let first = tested_crates(&["--features=lovebird/proptest,lovebird/schemas,lovebird-storage/tool"]);
    let second = tested_crates(&["--workspace"]);
    let compiled_again = Vec::from_iter(first.difference(&second));
    assert!(
        compiled_again.is_empty(),
        "`--workspace` gives these crates more features, so turn those on in tests/Cargo.toml: {compiled_again:#?}"
    );
}
