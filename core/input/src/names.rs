//! Finds the known name that a caller has meant.

/// The number of letters to add, drop, change or swap. Capitals, and the choice between `-` and `_`, count less.
pub(crate) fn distance(given: &str, known: &str) -> (usize, usize) {
    let plain = |name: &str| name.to_lowercase().replace(['-', '_'], "");
    (strsim::osa_distance(&plain(given), &plain(known)), strsim::osa_distance(given, known))
}

/// Whether `given` is another name than `known`, but so near that it is probably meant.
pub fn is_slip(given: &str, known: &str) -> bool {
    given != known && given.len() <= 2 * known.len() && distance(given, known).0 <= known.len() / 3
}

/// The sentence for a parameter that a route does not take.
pub fn unknown_parameter<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let given = format!("{given:.50}");
    let nearest = known.into_iter().min_by_key(|known| distance(&given, known));
    let hint = nearest.map(|nearest| format!(" (the nearest known one is `{nearest}`)")).unwrap_or_default();
    format!("unknown parameter `{given}`{hint}")
}
