//! Each new public type is opaque or `#[non_exhaustive]`, so that a later release can add to it without breaking programs.

use super::none;
use super::source::{Source, bare, line_of, sources_in};

/// The source folders of the published crates. `lovebird-sqlite-vfs` and `lovebird-columns` promise no API: our other crates
/// depend on their exact versions.
const PUBLISHED: [(&str, &str); 13] = [
    ("lovebird", "src"),
    ("lovebird_core", "core/src"),
    ("lovebird_storage", "storage/src"),
    ("lovebird_transport", "transport/src"),
    ("lovebird_feeds", "feeds/src"),
    ("lovebird_sqlite", "integrations/sqlite/src"),
    ("lovebird_redb", "integrations/redb/src"),
    ("lovebird_postgres", "integrations/postgres/src"),
    ("lovebird_webhook", "integrations/webhook/src"),
    ("lovebird_kafka", "integrations/kafka/src"),
    ("lovebird_tool", "tool/src"),
    ("lovebird_simulation", "simulation/src"),
    ("lovebird_sometimes", "core/sometimes/src"),
];

/// The paths of the closed types that are released already.
const RELEASED_CLOSED: &str = include_str!("../promises/api/closed_types.txt");

/// The lint `unreachable_pub` makes sure that each type with `pub` is really public.
#[test]
fn new_public_types_are_open() {
    let mut faults = Vec::new();
    for (name, folder) in PUBLISHED {
        let sources = sources_in(&[folder]);
        let hidden: Vec<String> = sources.iter().flat_map(hidden_modules).collect();
        let is_hidden = |path: &str| hidden.iter().any(|module| path.replace(".rs", "/").starts_with(module));
        // A released type may move to another file. But each released name excuses only one type.
        let released = RELEASED_CLOSED.lines().filter(|path| path.starts_with(&format!("{name}::")));
        let mut released: Vec<&str> = released.filter_map(|path| path.rsplit("::").next()).collect();
        for Source { path, code } in sources.iter().filter(|source| !is_hidden(&source.path)) {
            for (line, name) in closed_types(code) {
                match released.iter().position(|released| *released == name) {
                    Some(at) => _ = released.swap_remove(at),
                    None => faults.push(format!(
                        "{path}:{line}: no later release could add to {name}; give it `#[non_exhaustive]` or a private field"
                    )),
                }
            }
        }
    }
    none(&faults);
}

/// The attributes of the item that begins at `at`.
fn attributes(code: &str, at: usize) -> &str {
    code[..at].rsplit([';', '{', '}']).next().unwrap_or_default()
}

/// The public modules with `#[doc(hidden)]` that a file declares or exports, each as the path of its folder.
fn hidden_modules(Source { path, code }: &Source) -> Vec<String> {
    let folder = path.trim_end_matches("/lib.rs").trim_end_matches("/mod.rs").trim_end_matches(".rs");
    code.match_indices("pub mod ")
        .chain(code.match_indices("pub use "))
        .filter(|(at, _)| attributes(code, *at).contains("#[doc(hidden)]"))
        .filter_map(|(at, start)| {
            Some(format!("{folder}/{}/", code[at + start.len()..].split_once(';')?.0.replace("::", "/")))
        })
        .collect()
}

/// Line and name of each public type that a program can build or match in full.
fn closed_types(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for (at, start) in code.match_indices("pub enum ").chain(code.match_indices("pub struct ")) {
        let rest = &code[at + start.len()..];
        let name = rest.split([' ', '<', '(', ';', '\n']).next().unwrap_or_default();
        let is_free =
            ["#[non_exhaustive]", "#[doc(hidden)]"].iter().any(|it| attributes(code, at).contains(it));
        let is_public = |field: &String| field.split_whitespace().any(|word| word == "pub");
        if !is_free && (start == "pub enum " || fields(rest).iter().all(is_public)) {
            found.push((line_of(code, at), name));
        }
    }
    found
}

/// The fields of the struct whose name begins `rest`, without anything that they have in brackets.
fn fields(rest: &str) -> Vec<String> {
    let (mut depth, mut head, mut body) = (0, String::new(), None::<String>);
    for c in rest.split_inclusive('>').flat_map(|part| part.trim_end_matches("->").chars()) {
        match (c, depth, &mut body) {
            (';', 0, _) | ('}' | ')', 1, Some(_)) => break,
            ('{' | '(', 0, _) if c == '{' || !head.contains("where") => {
                (depth, body) = (1, Some(String::new()))
            }
            ('{' | '(' | '[' | '<', ..) => depth += 1,
            // The mark keeps `pub(crate)` apart from `pub`.
            ('}' | ')' | ']' | '>', 2, Some(body)) => {
                depth = 1;
                body.push('_');
            }
            ('}' | ')' | ']' | '>', ..) => depth -= 1,
            (_, 0, _) => head.push(c),
            (_, 1, Some(body)) => body.push(c),
            _ => {}
        }
    }
    body.unwrap_or_default().split(',').filter(|field| !field.trim().is_empty()).map(str::to_owned).collect()
}

#[test]
fn the_rule_finds_closed_types() {
    let closed = |code: &str| closed_types(&bare(code)).len();
    for code in [
        "pub enum A { B }",
        "pub struct A;",
        "pub struct A<T>(pub T);",
        "pub struct A { pub a: Map<u8, fn() -> u8>, }",
    ] {
        assert_eq!(
            closed(&format!("#[non_exhaustive]\npub struct Z;\n#[derive(Clone)]\n{code}")),
            1,
            "{code}"
        );
        assert_eq!(closed(&format!("#[non_exhaustive]\n/// Text.\n#[derive(Clone)]\n{code}")), 0, "{code}");
        assert_eq!(closed(&format!("#[doc(hidden)]\n{code}")), 0, "{code}");
        assert_eq!(closed(&code.replacen("pub", "pub(crate)", 1)), 0, "{code}");
    }
    assert_eq!(closed("pub struct A<F: Fn(u8) -> u8> where F: Fn(u8) { #[serde(a, b)] pub f: F }"), 1);
    assert_eq!(closed("pub struct A(pub u8, u8); pub struct B { pub a: u8, pub(crate) b: u8 }"), 0);
}
