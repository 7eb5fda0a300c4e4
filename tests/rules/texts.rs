//! Product code decides by types and codes. Only the module for the wire of release 0.2.4 reads the text of a refusal.

use super::none;
use super::source::{line_of, sources_in};

const FOLDERS: [&str; 7] =
    ["core/src", "feeds/src", "storage/backup/src", "transport/src", "src", "tool/src", "integrations"];

/// The names that product code gives to a message for people.
const MESSAGES: [&str; 9] =
    ["reason", "refusal", "denial", "error", "failure", "finding", "message", "why", "to_string()"];

const SEARCHES: [&str; 5] = ["contains(", "starts_with(", "ends_with(", "strip_prefix(", "strip_suffix("];

/// The files that may search a message, and why.
const ALLOWED: [(&str, &str); 5] = [
    ("core/src/ports/transport/refusal_wire.rs", "reads the wire of release 0.2.4"),
    ("core/src/format/codec/mod.rs", "adds the name of a type to a text that lacks it"),
    ("transport/src/grpc/status.rs", "adds a hint to a text of hyper"),
    ("integrations/postgres/src/connect.rs", "reads a text of the driver"),
    ("src/schemas/compare/records.rs", "searches JSON"),
];

/// The lines on which `code` searches a message.
fn searches_in(code: &str) -> Vec<usize> {
    let is_search = |(at, _): &(usize, &str)| {
        SEARCHES.iter().any(|search| code[at + 1..].starts_with(search))
            && MESSAGES.iter().any(|name| code[..*at].trim_end().ends_with(name))
    };
    code.match_indices('.').filter(is_search).map(|(at, _)| line_of(code, at)).collect()
}

#[test]
fn no_product_code_searches_the_text_of_a_message() {
    let mut faults = Vec::new();
    for source in sources_in(&FOLDERS) {
        if ["/tests/", "/conformance/"].iter().any(|folder| source.path.contains(folder)) {
            continue;
        }
        let lines = searches_in(&source.code);
        match (ALLOWED.iter().any(|(path, _)| *path == source.path), lines.is_empty()) {
            (false, false) => {
                faults.push(format!("{}, lines {lines:?}: decide by a type or a code", source.path))
            }
            (true, true) => faults.push(format!("{} needs no exception any more", source.path)),
            _ => {}
        }
    }
    none(&faults);
}

#[test]
fn a_search_is_found_also_across_lines() {
    let code = "refusal.reason.ends_with(FULL);\nnames.contains(name);\nerror\n    .to_string()\n    .contains(FULL)";
    assert_eq!(searches_in(code), [1, 5]);
}
