//! Compares two states field by field. A state is an indented text, as RON and `{:#?}` write it. Each line gets the path that leads to it:
//!
//! ```text
//! - state.holds.17.seats[0]: 4
//! + state.holds.17.seats[0]: 5
//! ```
//!
//! The order within a map or a set does not count, because it differs between equal hash tables.

use std::collections::{BTreeMap, BTreeSet};

use lovebird_core::service::outline::Outline;

/// Longest value that is shown whole.
const VALUE_CHARS_MAX: usize = 200;

/// Most differences that are shown.
const SHOWN_MAX: usize = 12;

/// Most differences that are shown for one field of the state, so that a large field does not hide the others.
const SHOWN_PER_FIELD_MAX: usize = 4;

/// A line whose parts follow with a deeper indentation.
struct Parent {
    indent: usize,
    path: Vec<String>,
    is_ordered: bool,
    parts: usize,
}

/// Returns a line for each value that only `old` has (`-`) or that only `new` has (`+`).
pub fn diff(old: &str, new: &str) -> Vec<String> {
    diff_of("state", old, new)
}

/// Shows two values that differ: whole if they are short, and else as [`diff`] does.
pub fn show_values(name: &str, old: &Outline, new: &Outline) -> Vec<String> {
    let whole = vec![format!("- {name}: {old:?}"), format!("+ {name}: {new:?}")];
    if whole.iter().all(|line| line.len() <= VALUE_CHARS_MAX) {
        return whole;
    }
    diff_of(name, &format!("{old:#?}"), &format!("{new:#?}"))
}

/// Cuts a long value.
pub fn abridge(value: &str) -> String {
    value
        .char_indices()
        .nth(VALUE_CHARS_MAX)
        .map_or_else(|| value.to_owned(), |(end, _)| format!("{}…", &value[..end]))
}

fn diff_of(name: &str, old: &str, new: &str) -> Vec<String> {
    let (old, new) = (values(old), values(new));
    let mut changes: Vec<_> =
        old.difference(&new).map(|it| ('-', it)).chain(new.difference(&old).map(|it| ('+', it))).collect();
    changes.sort_by_key(|(_, (path, _))| path);
    let mut counts = BTreeMap::new();
    let shown = changes.iter().filter(|(sign, (path, _))| {
        let count = counts.entry((sign, path.first())).or_insert(0);
        *count += 1;
        *count <= SHOWN_PER_FIELD_MAX / 2
    });
    let mut lines: Vec<String> = shown
        .take(SHOWN_MAX)
        .map(|(sign, (path, value))| format!("{sign} {name}{}: {}", abridge(&path.concat()), abridge(value)))
        .collect();
    if lines.len() < changes.len() {
        lines.push(format!("and {} more", changes.len() - lines.len()));
    }
    lines
}

/// The path and the value of each line.
fn values(text: &str) -> BTreeSet<(Vec<String>, &str)> {
    let (mut values, mut parents) = (BTreeSet::new(), Vec::<Parent>::new());
    for line in text.lines() {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim().trim_end_matches(','));
        if line.trim_matches([')', ']', '}']).is_empty() {
            continue;
        }
        parents.retain(|parent| parent.indent < indent);
        let mut path = parents.last().map(|parent| parent.path.clone()).unwrap_or_default();
        let (key, value) = split_key(line);
        match (key, parents.last_mut()) {
            (Some(key), _) => path.push(format!(".{key}")),
            (None, Some(parent)) if parent.is_ordered => {
                path.push(format!("[{}]", parent.parts));
                parent.parts += 1;
            }
            (None, _) => {}
        }
        // Before an opening bracket, there may be the name of a variant.
        let name = value.trim_end_matches(['(', '[', '{', ' ']);
        if !name.is_empty() {
            values.insert((path.clone(), name));
        }
        parents.push(Parent { indent, path, is_ordered: !value.ends_with('{'), parts: 0 });
    }
    values
}

/// Splits `key: value` at the first colon outside a string.
fn split_key(line: &str) -> (Option<&str>, &str) {
    let colon = line.match_indices(": ").find(|(at, _)| line[..*at].matches('"').count().is_multiple_of(2));
    colon.map_or((None, line), |(at, _)| (Some(&line[..at]), &line[at + 2..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_value_is_named_by_its_path() {
        let state = |last| format!("{:#?}", BTreeMap::from([("a: b", vec![1, last]), ("c", vec![7])]));
        assert_eq!(diff(&state(2), &state(3)), [r#"- state."a: b"[1]: 2"#, r#"+ state."a: b"[1]: 3"#]);
    }

    #[test]
    fn order_counts_only_in_lists() {
        assert!(
            diff("{\n a: 1,\n b: {\n  2,\n  3,\n },\n}", "{\n b: {\n  3,\n  2,\n },\n a: 1,\n}").is_empty()
        );
        assert_eq!(diff("[\n 2,\n 3,\n]", "[\n 3,\n 2,\n]").len(), 4);
    }

    #[test]
    fn a_large_field_does_not_hide_a_small_one() {
        let state = |value| format!("{:#?}", (vec![value; 1000], value));
        assert_eq!(diff(&state(1), &state(2))[4..], ["- state[1]: 1", "+ state[1]: 2", "and 1996 more"]);
    }
}
