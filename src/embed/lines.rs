//! Keeps JSON within one line for every reader of lines.

/// Returns the same JSON value, without any character at which a reader might end the line. Use it for each line of a stream.
///
/// JSON allows U+0085, U+2028 and U+2029 in a string. But Python's `splitlines`, and so the line readers of `requests` and `httpx`, end a
/// line there, and so does Node.js at the last two.
///
/// ```
/// assert_eq!(lovebird::embed::json_line("[\"a\u{2028}b\",\n1]".to_owned()), r#"["a\u2028b", 1]"#);
/// ```
pub fn json_line(json: String) -> String {
    // A plain line break can stand only between two tokens, as in a `RawValue`. The other three can stand only in a string.
    const BREAKS: [(char, &str); 5] =
        [('\n', " "), ('\r', " "), ('\u{85}', r"\u0085"), ('\u{2028}', r"\u2028"), ('\u{2029}', r"\u2029")];
    BREAKS.into_iter().fold(json, |json, (letter, spelling)| match json.contains(letter) {
        true => json.replace(letter, spelling),
        false => json,
    })
}
