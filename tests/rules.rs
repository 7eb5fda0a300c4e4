//! Checks some coding rules of this workspace.
//!
//! - Only the files in [`DRIVERS`] use clocks, threads, files and random numbers directly. All other code uses traits or modules that the
//!   simulator can replace.
//! - Every `select!` begins with `biased`. Otherwise it polls its branches in a random order that no seed controls.
//! - A folder of core imports only from folders that come earlier in [`FOLDERS`]. So no two folders import each other.
//! - Each new public type is opaque or `#[non_exhaustive]`, so that a later release can add to it without breaking programs.
//!
//! The tests read the source as text, without its comments and literals. They need no real parser.

use std::fs;
use std::path::{Path, PathBuf};

/// The checked folders, relative to the workspace's root.
const SOURCES: [&str; 6] =
    ["core/src", "feeds/src", "storage/src", "transport/src", "tool/src", "simulation/src"];

/// A name that code must not use, and its replacement.
struct Ban {
    name: &'static str,
    instead: &'static str,
}

const BANS: &[Ban] = &[
    Ban { name: "Instant::now", instead: "lovebird_core::ports::runtime::Instant, imported by that path" },
    Ban { name: "SystemTime::now", instead: "lovebird_core::ports::runtime::unix_time" },
    Ban { name: "thread::spawn", instead: "lovebird_core::ports::runtime::Worker" },
    Ban { name: "thread::Builder", instead: "lovebird_core::ports::runtime::Worker" },
    Ban { name: "thread::sleep", instead: "lovebird_core::ports::runtime::sleep" },
    Ban { name: "std::fs", instead: "the Disk traits of storage" },
    Ban { name: "thread_rng", instead: "lovebird_core::ports::runtime::random_u64" },
];

/// A file that may use some of the banned names. No other file may use these names.
struct Driver {
    file: &'static str,
    names: &'static [&'static str],
    reason: &'static str,
}

const DRIVERS: &[Driver] = &[
    Driver {
        file: "core/src/ports/runtime/ordinary/mod.rs",
        names: &["Instant::now", "SystemTime::now", "thread::Builder", "thread::sleep", "thread_rng"],
        reason: "the ordinary runtime: the system's time, threads and random numbers",
    },
    Driver {
        file: "core/src/ports/runtime/ordinary/virtual_time.rs",
        names: &["Instant::now", "SystemTime::now"],
        reason: "the same",
    },
    Driver { file: "core/src/ports/runtime/ordinary/raft.rs", names: &["thread_rng"], reason: "the same" },
    Driver {
        file: "core/src/ports/runtime/simulated/raft.rs",
        names: &["thread_rng"],
        reason: "the trait's name for the generator, which is the simulated node's own",
    },
    Driver {
        file: "storage/src/disk/real.rs",
        names: &["std::fs"],
        reason: "the disk of production, behind the Disk traits",
    },
    Driver {
        file: "storage/src/disk/descriptors.rs",
        names: &["std::fs"],
        reason: "file descriptors that the process reserves for the disk of production",
    },
    Driver {
        file: "storage/src/log/write/driver.rs",
        names: &["thread::Builder"],
        reason: "the log's writer thread; a simulator writes in turns",
    },
    Driver {
        file: "tool/src/online/partial_file.rs",
        names: &["std::fs"],
        reason: "reads and writes the operator's own files, not a node's",
    },
    Driver {
        file: "tool/src/online/backups.rs",
        names: &["std::fs"],
        reason: "the operator's directory of backups",
    },
    Driver {
        file: "tool/src/backup_folder.rs",
        names: &["std::fs"],
        reason: "the operator's backup of many groups",
    },
    Driver {
        file: "tool/src/certificates.rs",
        names: &["std::fs"],
        reason: "the operator's directory of certificates",
    },
    Driver {
        file: "tool/src/output.rs",
        names: &["Instant::now"],
        reason: "limits how often the tool reports progress",
    },
    Driver {
        file: "simulation/src/run/mod.rs",
        names: &["thread::Builder"],
        reason: "each run has its own thread outside of the simulated world",
    },
    Driver {
        file: "simulation/src/command/subprocess.rs",
        names: &["thread::spawn"],
        reason: "outside of the simulated world: ends runs that hang",
    },
    Driver {
        file: "simulation/src/command/sweep.rs",
        names: &["Instant::now"],
        reason: "outside of the simulated world: measures the duration of a sweep",
    },
    Driver {
        file: "simulation/src/command/speed.rs",
        names: &["Instant::now"],
        reason: "outside of the simulated world: measures the duration of runs",
    },
    Driver {
        file: "simulation/src/command/shrink.rs",
        names: &["Instant::now"],
        reason: "outside of the simulated world: limits the time to shrink a plan",
    },
    Driver {
        file: "simulation/src/command/bugs.rs",
        names: &["std::fs"],
        reason: "outside of the simulated world: a table in a file",
    },
    Driver {
        file: "simulation/src/command/saved_plan.rs",
        names: &["std::fs"],
        reason: "outside of the simulated world: plans in files",
    },
    Driver {
        file: "simulation/src/command/replay.rs",
        names: &["std::fs"],
        reason: "outside of the simulated world: traces and pages in files",
    },
];

#[test]
fn only_drivers_use_clocks_threads_files_and_random_numbers() {
    let mut faults = Vec::new();
    for source in sources() {
        let driver = DRIVERS.iter().find(|driver| driver.file == source.path);
        for ban in BANS {
            let allowed = driver.is_some_and(|driver| driver.names.contains(&ban.name));
            if !allowed {
                faults.extend(banned_lines(&source.code, ban).into_iter().map(|line| {
                    format!(
                        "{}:{line}: {} is only for drivers; use {} instead",
                        source.path, ban.name, ban.instead
                    )
                }));
            }
        }
    }
    none(&faults);
}

/// The folders of core, in order. Each folder may import only from earlier folders.
const FOLDERS: [&str; 19] = [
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
    "audit",
    "instance",
    "groups",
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

#[test]
fn drivers_still_use_the_names_that_they_are_allowed() {
    let sources = sources();
    let mut faults = Vec::new();
    for Driver { file, names, reason } in DRIVERS {
        match sources.iter().find(|source| source.path == *file) {
            None => faults.push(format!("{file} does not exist ({reason}); remove it from DRIVERS")),
            Some(source) => faults.extend(
                names
                    .iter()
                    .filter(|name| !source.code.contains(**name))
                    .map(|name| format!("{file} does not use {name} any more; remove the name from DRIVERS")),
            ),
        }
    }
    none(&faults);
}

#[test]
fn every_select_is_biased() {
    let faults = faults_by_line(unbiased_selects, |path, line| {
        format!("{path}:{line}: select! needs `biased;`, otherwise its order is random")
    });
    none(&faults);
}

/// The source folders of the published crates.
const PUBLISHED: [(&str, &str); 11] = [
    ("lovebird", "src"),
    ("lovebird_core", "core/src"),
    ("lovebird_storage", "storage/src"),
    ("lovebird_transport", "transport/src"),
    ("lovebird_feeds", "feeds/src"),
    ("lovebird_sqlite", "integrations/sqlite/src"),
    ("lovebird_postgres", "integrations/postgres/src"),
    ("lovebird_webhook", "integrations/webhook/src"),
    ("lovebird_tool", "tool/src"),
    ("lovebird_simulation", "simulation/src"),
    ("lovebird_sometimes", "sometimes/src"),
];

/// The paths of the closed types that are released already.
const RELEASED_CLOSED: &str = include_str!("promises/api/closed_types.txt");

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

#[test]
fn rules_find_what_they_look_for() {
    let ban = &BANS[0];
    let finds = |code: &str| banned_lines(&bare(code), ban);
    assert_eq!(finds("use std::time::Instant;\nlet t = Instant::now();"), [2]);
    assert_eq!(finds("let t = std::time::Instant::now();"), [1]);
    assert_eq!(finds("use crate::ports::runtime::{self, Instant};\nlet t = Instant::now();"), []);
    assert_eq!(finds("let t = lovebird_core::ports::runtime::Instant::now();"), []);
    assert_eq!(finds("struct Instant(u64);\nlet t = Instant::now();"), []);
    assert_eq!(finds("use crate::ports::runtime::Instant;\nlet t = std::time::Instant::now();"), [2]);
    assert_eq!(finds("// Instant::now()\nlet t = \"Instant::now()\"; /* Instant::now() */"), []);
    assert_eq!(finds("let q = '\"'; let t = Instant::now(); let r = '\\'';"), [1]);
    assert_eq!(finds("let r = r#\"a \" b\"#;\nfn f<'a>() { Instant::now() }"), [2]);

    assert_eq!(
        unbiased_selects("select! {\n    biased;\n}\nselect_biased! {}\ntokio::select! {\n  a = b => {}\n}"),
        [5]
    );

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

    let tested = "fn a() {}\n#[cfg(test)]\nmod tests {\n}\n";
    assert_eq!(before_tests(tested), "fn a() {}\n");
    assert_eq!(
        before_tests("#[cfg(test)]\nmod tests;\nfn a() {}\n"),
        "#[cfg(test)]\nmod tests;\nfn a() {}\n"
    );
}

fn none(faults: &[String]) {
    assert!(faults.is_empty(), "{} rules are broken:\n{}", faults.len(), faults.join("\n"));
}

/// The part of a source file before its tests. Comments and literals are blanked out, but all line numbers stay the same.
struct Source {
    path: String,
    code: String,
}

fn sources() -> Vec<Source> {
    let sources = sources_in(&SOURCES);
    assert!(sources.len() > 20, "only {} source files were found", sources.len());
    sources
}

fn sources_in(folders: &[&str]) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in the workspace");
    let mut files = Vec::new();
    for folder in folders {
        walk(&root.join(folder), &mut files);
    }
    files.sort();
    files
        .into_iter()
        .map(|file| {
            let text =
                fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            let path = file.strip_prefix(root).map(Path::to_path_buf).unwrap_or(file);
            Source { path: path.to_string_lossy().replace('\\', "/"), code: bare(before_tests(&text)) }
        })
        .collect()
}

fn walk(folder: &Path, files: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    for entry in entries {
        let path = entry.unwrap_or_else(|error| panic!("{}: {error}", folder.display())).path();
        if path.is_dir() {
            walk(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && path.file_name().is_some_and(|name| name != "tests.rs")
        {
            files.push(path);
        }
    }
}

fn faults_by_line(find: fn(&str) -> Vec<usize>, tell: fn(&str, usize) -> String) -> Vec<String> {
    let mut faults = Vec::new();
    for source in sources() {
        faults.extend(find(&source.code).into_iter().map(|line| tell(&source.path, line)));
    }
    faults
}

/// The part of a file before `#[cfg(test)] mod … {` or `#[cfg(all(test, …))] mod … {`.
fn before_tests(text: &str) -> &str {
    let mut start = 0;
    let mut behind_attribute = None;
    for line in text.split_inclusive('\n') {
        let content = line.trim();
        match behind_attribute {
            Some(attribute) if content.starts_with("mod ") && content.contains('{') => {
                return &text[..attribute];
            }
            Some(_) if content.starts_with("#[") => {}
            _ => {
                let is_for_tests = content == "#[cfg(test)]" || content.starts_with("#[cfg(all(test,");
                behind_attribute = is_for_tests.then_some(start);
            }
        }
        start += line.len();
    }
    text
}

/// Numbers of the lines that use the banned name. `Instant::now` is banned only for the type `Instant` of the standard library. The imports
/// of the file show which type it uses.
fn banned_lines(code: &str, ban: &Ban) -> Vec<usize> {
    let ours = imports_our_instant(code);
    let mut lines = Vec::new();
    for (number, line) in code.lines().enumerate() {
        let mut uses = line.match_indices(ban.name).filter(|(at, _)| {
            let qualifier =
                line[..*at].rsplit(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')).next();
            let qualifier = qualifier.unwrap_or_default();
            let whole = qualifier.is_empty() || qualifier.ends_with("::");
            let system = qualifier.split("::").any(|part| part == "time") || (qualifier.is_empty() && !ours);
            whole && (ban.name != "Instant::now" || system)
        });
        if uses.next().is_some() {
            lines.push(number + 1);
        }
    }
    lines
}

fn imports_our_instant(code: &str) -> bool {
    let declares = code.contains("struct Instant ") || code.contains("struct Instant(");
    declares
        || code.split(';').any(|statement| {
            statement.rfind("use ").is_some_and(|at| {
                let path: String = statement[at + 4..].split_whitespace().collect();
                let ours = path.contains("runtime::") || path.starts_with("super::");
                ours && path.split(|c: char| !c.is_alphanumeric()).any(|name| name == "Instant")
            })
        })
}

/// Line numbers of each `select!` whose first word is not `biased`.
fn unbiased_selects(code: &str) -> Vec<usize> {
    code.match_indices("select!")
        .filter(|(at, _)| !code[..*at].ends_with(|c: char| c.is_alphanumeric() || c == '_'))
        .filter(|(at, name)| {
            let inside = code[at + name.len()..].trim_start().trim_start_matches(['{', '(', '[']);
            !inside.trim_start().starts_with("biased;")
        })
        .map(|(at, _)| line_of(code, at))
        .collect()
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

fn line_of(code: &str, at: usize) -> usize {
    code[..at].matches('\n').count() + 1
}

/// Blanks out comments and the contents of literals. All line numbers stay the same.
fn bare(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let length = literal_or_comment(rest, out.chars().next_back()).unwrap_or(0);
        if length == 0 {
            out.push(c);
            rest = &rest[c.len_utf8()..];
        } else {
            out.push(' ');
            out.extend(rest[..length].chars().filter(|c| *c == '\n'));
            rest = &rest[length..];
        }
    }
    out
}

/// Length of the comment or literal at the start of `rest`, or `None` if there is none.
fn literal_or_comment(rest: &str, before: Option<char>) -> Option<usize> {
    let within_name = before.is_some_and(|c| c.is_alphanumeric() || c == '_');
    if rest.starts_with("//") {
        Some(rest.find('\n').unwrap_or(rest.len()))
    } else if rest.starts_with("/*") {
        Some(rest.find("*/").map_or(rest.len(), |end| end + 2))
    } else if rest.starts_with('"') {
        Some(quoted(rest, '"'))
    } else if rest.starts_with('r') && !within_name {
        let hashes = rest[1..].chars().take_while(|c| *c == '#').count();
        let opened = rest[1 + hashes..].starts_with('"');
        let close = format!("\"{}", "#".repeat(hashes));
        let body = 2 + hashes;
        opened.then(|| rest[body..].find(&close).map_or(rest.len(), |end| body + end + close.len()))
    } else if let Some(behind) = rest.strip_prefix('\'') {
        // 'a' and '\n' are characters. 'a without a second quote is a lifetime.
        let mut chars = behind.chars();
        let (first, second) = (chars.next(), chars.next());
        (first == Some('\\') || second == Some('\'')).then(|| quoted(rest, '\''))
    } else {
        None
    }
}

/// Length of a literal that ends at the next unescaped `quote`.
fn quoted(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            c if c == quote => return at + c.len_utf8(),
            _ => {}
        }
    }
    rest.len()
}
