//! Reads the source as text, without its comments and literals. The rules need no real parser.

use std::fs;
use std::path::{Path, PathBuf};

/// The checked folders, relative to the workspace's root.
const SOURCES: [&str; 8] = [
    "core/src",
    "feeds/src",
    "storage/backup/src",
    "storage/src",
    "transport/src",
    "src/host",
    "tool/src",
    "simulation/src",
];

/// The part of a source file before its tests. Comments and literals are blanked out, but all line numbers stay the same.
pub struct Source {
    pub path: String,
    pub code: String,
}

pub fn sources() -> Vec<Source> {
    let sources = sources_in(&SOURCES);
    assert!(sources.len() > 20, "only {} source files were found", sources.len());
    sources
}

pub fn sources_in(folders: &[&str]) -> Vec<Source> {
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

pub fn line_of(code: &str, at: usize) -> usize {
    code[..at].matches('\n').count() + 1
}

/// Blanks out comments and the contents of literals. All line numbers stay the same.
pub fn bare(text: &str) -> String {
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

#[test]
fn the_tests_of_a_file_are_left_out() {
    let tested = "fn a() {}\n#[cfg(test)]\nmod tests {\n}\n";
    assert_eq!(before_tests(tested), "fn a() {}\n");
    assert_eq!(
        before_tests("#[cfg(test)]\nmod tests;\nfn a() {}\n"),
        "#[cfg(test)]\nmod tests;\nfn a() {}\n"
    );
}
