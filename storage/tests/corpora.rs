//! Runs all saved inputs of the fuzzer through the fuzz targets, without a fuzzer. This checks that old bugs do not return, and that the
//! fuzz targets still work with the current code.

use std::path::{Path, PathBuf};

#[allow(dead_code)]
#[path = "../../tests/fuzz/storage/mod.rs"]
mod targets;

fn inputs(target: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus").join(target);
    let files = std::fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

fn pass(target: &str) {
    let (_, run) = targets::ALL.iter().find(|(name, _)| *name == target).unwrap();
    let inputs = inputs(target);
    assert!(!inputs.is_empty(), "{target} has no inputs");
    for input in inputs {
        println!("{}", input.display());
        run(&std::fs::read(&input).unwrap());
    }
}

#[test]
fn saved_entries_still_pass() {
    pass("entry");
}

#[test]
fn saved_operations_still_pass() {
    pass("operation");
}

#[test]
fn saved_footers_still_pass() {
    pass("footer");
}

#[test]
fn saved_segments_still_pass() {
    pass("recover");
}

#[test]
fn saved_damaged_logs_still_pass() {
    pass("open");
}

#[test]
fn saved_snapshots_still_pass() {
    pass("snapshot");
}
