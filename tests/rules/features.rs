//! Cargo gives a program the features that any of its dependencies asks for.

use std::process::Command;

/// The dependencies of a package, with their features.
fn tree(package: &str, features: &[&str]) -> String {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--edges=normal", "--format={p} {f}", "--package", package])
        .args(features)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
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
    for package in ["lovebird", "lovebird-sqlite", "lovebird-redb", "lovebird-postgres"] {
        assert!(!preserves_order(package, &["--all-features"]), "{package}");
    }
}
