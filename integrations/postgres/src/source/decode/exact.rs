//! Rewrites a JSON text so that `serde_json::Value` holds it without loss.

use std::borrow::Cow;

use super::forecast::Shadow;

/// The deepest nesting of arrays and objects in a value. The row adds a level, and so does each record and message around it.
const DEPTH_MAX: usize = 63;

/// serde_json treats an object with this key as its internal marker for a `RawValue`.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// Puts quotes around each number that would be rounded. Returns `None` if a `Value` cannot hold the text even then.
pub(super) fn respelled(json: &str) -> Option<Cow<'_, str>> {
    let bytes = json.as_bytes();
    let mut changed = String::new();
    let mut copied = 0;
    let mut depth = 0;
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let start = at;
        at += 1;
        match byte {
            b'[' | b'{' if depth == DEPTH_MAX => return None,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.checked_sub(1)?,
            b'"' => {
                while *bytes.get(at)? != b'"' {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                at += 1;
                if is_reserved(&json[start..at]) {
                    return None;
                }
            }
            b'-' | b'0'..=b'9' => {
                at +=
                    bytes[at..].iter().take_while(|it| it.is_ascii_digit() || b"+-.eE".contains(it)).count();
                if !is_held(&json[start..at]) {
                    changed.extend([&json[copied..start], "\"", &json[start..at], "\""]);
                    copied = at;
                }
            }
            _ => {}
        }
    }
    let text = if copied == 0 { Cow::Borrowed(json) } else { Cow::Owned(changed + &json[copied..]) };
    // The type `json` also allows half of a surrogate pair.
    serde_json::from_str::<Shadow>(&text).is_ok().then_some(text)
}

/// Whether a JSON string, with its quotes, is `RESERVED_KEY`. Each letter of the key may be an escape of six bytes.
fn is_reserved(quoted: &str) -> bool {
    (RESERVED_KEY.len()..=6 * RESERVED_KEY.len() + 2).contains(&quoted.len())
        && quoted[1..].starts_with(['$', '\\'])
        && serde_json::from_str::<String>(quoted).is_ok_and(|text| text == RESERVED_KEY)
}

/// Whether a number comes back with the same digits, apart from zeros at their ends.
fn is_held(number: &str) -> bool {
    let digits = |text: &str| {
        let mantissa = text.chars().take_while(|c| !"eE".contains(*c));
        String::from_iter(mantissa.filter(char::is_ascii_digit)).trim_matches('0').to_owned()
    };
    number.parse::<i64>().is_ok()
        || number.parse::<u64>().is_ok()
        || number.parse::<f64>().is_ok_and(|float| {
            // If two forms are equally short and near, serde_json and Rust choose different ones.
            let is_same = |text: String| digits(&text) == digits(number);
            is_same(format!("{float:e}")) || is_same(serde_json::Value::from(float).to_string())
        })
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
