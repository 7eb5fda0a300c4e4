//! A folder of core imports only from folders that come earlier in [`FOLDERS`]. So no two folders import each other.

use super::none;
use super::source::sources;

/// The folders of core, in order. Each folder may import only from earlier folders.
const FOLDERS: [&str; 22] = [
    "collections",
    "format",
    "session",
    "ports",
    "monitoring",
    "error",
    "service",
    "replica",
    "peers",
    "history",
    "raft",
    "members",
    "write",
    "client",
    "read",
    "formation",
    "repair",
    "audit",
    "instance",
    "groups",
    "reshape",
    "node",
];

/// The first name of the path with which `code` begins, or of each path in a list such as `{a::b, c::{d, e}}`.
fn first_names(code: &str) -> Vec<&str> {
    let (mut starts, mut depth) = (vec![0], 0);
    for (at, letter) in code.char_indices() {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        match (depth, letter) {
            (..=0, _) => break,
            (1, '{' | ',') => starts.push(at + 1),
            _ => {}
        }
    }
    let name = |at: usize| code[at..].trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next();
    starts.into_iter().filter_map(name).filter(|name| !name.is_empty()).collect()
}

#[test]
fn each_path_of_an_import_counts() {
    assert_eq!(first_names("node::{audit, groups};"), ["node"]);
    assert_eq!(first_names("{format::{a, b},\n    node};\nuse {raft};"), ["format", "node"]);
}

#[test]
fn a_folder_of_core_imports_only_from_lower_ones() {
    let height = |name: &str| FOLDERS.iter().position(|folder| *folder == name);
    let mut faults = Vec::new();
    for source in sources() {
        let Some(path) = source.path.strip_prefix("core/src/") else { continue };
        let modules: Vec<&str> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let Some(own) = height(modules[0]) else {
            if path.contains('/') && modules[0] != "testing" {
                faults.push(format!("{}: add its folder to FOLDERS", source.path));
            }
            continue;
        };
        // A path reaches the crate's root through `crate`, or through one `super` for each module around it.
        for root in ["crate::".to_owned(), "super::".repeat(modules.len())] {
            for (at, _) in source.code.match_indices(&root) {
                let line = source.code[..at].matches('\n').count() + 1;
                for name in first_names(&source.code[at + root.len()..]) {
                    if height(name) > Some(own) {
                        faults.push(format!(
                            "{}:{line}: must not import the higher folder {name}",
                            source.path
                        ));
                    }
                }
            }
        }
    }
    none(&faults);
}
