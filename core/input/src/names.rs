//! Finds the known name that a caller has meant.

use std::collections::BTreeSet;

/// An error lists at most this many known names.
const LISTED_MAX: usize = 12;

/// The number of letters to add, drop, change or swap. Capitals, and the choice between `-` and `_`, count less.
pub(crate) fn distance(given: &str, known: &str) -> (usize, usize) {
    let plain = |name: &str| name.to_lowercase().replace(['-', '_'], "");
    (strsim::osa_distance(&plain(given), &plain(known)), strsim::osa_distance(given, known))
}

/// Whether `given` is another name than `known`, but so near that it is probably meant.
pub fn is_slip(given: &str, known: &str) -> bool {
    given != known && given.len() <= 2 * known.len() && distance(given, known).0 <= known.len() / 3
}

/// Whether `known` is worth suggesting. That includes a short name with one slip, unless nothing of it is left.
pub(crate) fn is_near(given: &str, known: &str) -> bool {
    is_slip(given, known) || given.len().max(known.len()) > 1 && distance(given, known).0 == 1
}

/// What follows an unknown name in an error: the nearest known one if it is near, or else all of them if they are few.
pub(crate) fn hint<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known = BTreeSet::from_iter(known);
    let near = known.iter().filter(|known| is_near(given, known));
    if let Some(nearest) = near.min_by_key(|known| distance(given, known)) {
        return format!(" (the nearest known one is `{nearest}`)");
    }
    if known.is_empty() || known.len() > LISTED_MAX {
        return String::new();
    }
    format!(" (known: `{}`)", Vec::from_iter(known).join("`, `"))
}

/// The sentence for a parameter that a route does not take.
pub fn unknown_parameter<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let given = format!("{given:.50}");
    format!("unknown parameter `{given}`{}", hint(&given, known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_near_name_is_suggested() {
        let known = ["timeout_ms", "at", "x", "limit"];
        for (given, meant) in [("timeoutMs", 0), ("timeout", 0), ("atx", 1), ("ta", 1), ("X", 2), ("limt", 3)]
        {
            assert_eq!(hint(given, known), format!(" (the nearest known one is `{}`)", known[meant]));
        }
        for given in ["pretty", "y", "", "deadline_ms", "a_very_long_name_with_limit_in_it"] {
            assert_eq!(hint(given, known), " (known: `at`, `limit`, `timeout_ms`, `x`)", "{given}");
        }
    }

    #[test]
    fn only_a_few_names_are_listed() {
        let names = Vec::from_iter((0..=LISTED_MAX).map(|number| format!("name{number}")));
        let with = |count: usize| hint("pretty", names[..count].iter().map(String::as_str));
        assert_eq!(with(LISTED_MAX).matches("name").count(), LISTED_MAX);
        assert_eq!(with(LISTED_MAX + 1), "");
        assert_eq!(with(0), "");
    }
}
