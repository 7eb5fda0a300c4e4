//! Rewrites a JSON text so that `serde_json::Value` holds it without loss.

use std::borrow::Cow;

use lovebird_input::json::numbers::as_other_float;
use lovebird_input::json::tokens::{as_number, tokens, unquoted};

use super::forecast::Shadow;

/// The deepest nesting of arrays and objects in a value. The row adds a level, and so does each record and message around it.
const DEPTH_MAX: usize = 63;

/// serde_json treats an object with this key as its internal marker for a `RawValue`.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// Puts quotes around each number that would be rounded. Returns `None` if a `Value` cannot hold the text even then.
pub(super) fn respelled(json: &str) -> Option<Cow<'_, str>> {
    let mut changed = String::new();
    let mut copied = 0;
    let mut depth = 0_usize;
    for span in tokens(json.as_bytes()) {
        let token = &json.as_bytes()[span.clone()];
        match token {
            b"[" | b"{" if depth == DEPTH_MAX => return None,
            b"[" | b"{" => depth += 1,
            b"]" | b"}" => depth = depth.checked_sub(1)?,
            [b'"', b'$' | b'\\', ..] if is_reserved(token) => return None,
            _ => {}
        }
        if let Some(number) = as_number(token).filter(|number| as_other_float(number).is_some()) {
            changed.extend([&json[copied..span.start], "\"", number, "\""]);
            copied = span.end;
        }
    }
    let text = if copied == 0 { Cow::Borrowed(json) } else { Cow::Owned(changed + &json[copied..]) };
    // The type `json` also allows half of a surrogate pair.
    serde_json::from_str::<Shadow>(&text).is_ok().then_some(text)
}

/// Whether a JSON string, with its quotes, is `RESERVED_KEY`. Each letter of the key may be an escape of six bytes.
fn is_reserved(quoted: &[u8]) -> bool {
    quoted.len() <= 6 * RESERVED_KEY.len() + 2 && unquoted(quoted) == RESERVED_KEY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_that_would_change_gets_quotes() {
        let held =
            ["0", "-0.0", "1.50", "0.1", "18446744073709551615", "-9223372036854775808", "1E+30", "5e-324"];
        let rounded = ["18446744073709551617", "0.12345678901234567890123", "1e400", "-1e-400"];
        for (numbers, quote) in [(&held[..], ""), (&rounded[..], "\"")] {
            for number in numbers {
                let text = |quote| format!(r#"{{"é\"{number}\\": [true, {quote}{number}{quote}, false]}}"#);
                assert_eq!(respelled(&text("")).as_deref(), Some(&*text(quote)));
            }
        }
    }

    #[test]
    fn a_text_that_no_value_holds_is_refused() {
        let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
        assert!(respelled(&nested(63)).is_some());
        for text in
            [&nested(64), r#""\ud800""#, r#"{"\u0024serde_json::private::RawValue": "1"}"#, "\"open", "]"]
        {
            assert_eq!(respelled(text), None, "{text}");
        }
    }
}
