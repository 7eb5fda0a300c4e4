//! The server and the source for PostgreSQL keep a number exactly, or refuse it. The server's floats are tested in `src/serve/json`.

use std::collections::BTreeMap;
use std::fmt::Debug;

use lovebird_postgres::decode::{Column, Kind, row};
use rust_decimal::Decimal;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct Plain<T> {
    value: T,
}

/// serde reads this through a buffer.
#[derive(Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Only { value: T },
}

fn from_request<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    lovebird_input::json::from_slice(json.as_bytes()).map_err(|mistake| mistake.error.to_string())
}

fn from_column<T: DeserializeOwned>(kind: Kind, text: &str) -> Result<T, String> {
    let columns = [Column { name: "value".into(), kind }];
    row(&columns, &[Some(text)]).map(|row: Plain<T>| row.value).map_err(|unfit| unfit.to_string())
}

/// Reads a field of a struct in a column of the type `jsonb`. The struct skips another number, which no float holds.
fn from_document<T: DeserializeOwned>(value: &str) -> Result<T, String> {
    let document = format!(r#"{{"unused": 0.12345678901234567890123, "value": {value}}}"#);
    from_column(Kind::Json, &document).map(|plain: Plain<T>| plain.value)
}

fn tagged(value: &str) -> String {
    format!(r#"{{"type": "Only", "value": {value}}}"#)
}

fn content<T>(Tagged::Only { value }: Tagged<T>) -> T {
    value
}

/// `None` stands for a refusal.
#[track_caller]
fn assert_exact<T: Debug + PartialEq>(read: Result<T, String>, expected: Option<T>, text: &str) {
    if let Err(error) = &read {
        assert!(error.contains("would be rounded"), "{text}: {error}");
    }
    assert_eq!(read.ok(), expected, "{text}");
}

#[test]
fn a_decimal_gets_each_digit_or_nothing() {
    // The text, and the decimal's digits and places.
    let strings = [
        ("12.50", Some((1250, 2))),
        ("12345678901234567.89", Some((1_234_567_890_123_456_789, 2))),
        ("-0.0000000000000000000000000001", Some((-1, 28))),
        ("7.9228162514264337593543950335", Some(((1 << 96) - 1, 28))),
        ("1.000000000000000000000000000000000", Some((1, 0))),
        ("15e-28", Some((15, 28))),
        ("0.00000000000000000000000000001", None),
        ("0.12345678901234567890123456789", None),
        ("7.9228162514264337593543950337", None),
        ("12345678901234567890.1234567891", None),
    ];
    let numbers = [
        ("0.1", Some((1, 1))),
        ("1e-28", Some((1, 28))),
        ("18446744073709551615", Some((i128::from(u64::MAX), 0))),
        ("12345678901234567.89", None),
        ("1e-30", None),
        ("1.2345678901234567e-20", None),
        (r#""\u0030.12345678901234567890123456789""#, None),
    ];
    let decimal = |parts: Option<(i128, u32)>| {
        parts.map(|(digits, places)| Decimal::from_i128_with_scale(digits, places))
    };
    for (text, parts) in strings {
        assert_exact(from_column(Kind::Text, text), decimal(parts), text);
    }
    let quoted = strings.map(|(text, parts)| (format!("\"{text}\""), parts));
    for (json, parts) in quoted.into_iter().chain(numbers.map(|(text, parts)| (text.to_owned(), parts))) {
        assert_exact(from_request(&json), decimal(parts), &json);
        assert_exact(from_document(&json), decimal(parts), &json);
        // The second reading meets the verdicts of the first.
        for _ in 0..2 {
            assert_exact(from_request(&tagged(&json)).map(content), decimal(parts), &json);
        }
    }
}

#[test]
fn a_float_between_two_numbers_of_its_length_does_not_become_the_other_one() {
    for number in ["1125899906842624.2", "1125899906842624.3"] {
        for read in [from_request::<Decimal>(number), from_document(number)] {
            assert!(read.is_err() || read == Ok(number.parse().unwrap()), "{number}: {read:?}");
        }
    }
}

#[test]
fn any_other_type_takes_a_string_of_many_digits() {
    let digits = "0.12345678901234567890123456789";
    let json = format!("\"{digits}\"");
    assert_eq!(from_request::<Tagged<String>>(&tagged(&json)).map(content).as_deref(), Ok(digits));
    assert_eq!(from_request::<Tagged<Value>>(&tagged(&json)).map(content), Ok(json!(digits)));
    assert_eq!(from_document::<String>(&json).as_deref(), Ok(digits));
    assert_eq!(from_column::<String>(Kind::Text, digits).as_deref(), Ok(digits));
}

#[test]
fn no_float_and_no_value_rounds_a_number_from_postgresql() {
    // Whether `f32`, `f64` and `Value` keep the number.
    for (number, [as_single, as_double, as_value]) in [
        ("0.1", [true, true, true]),
        ("25000000000000000000", [true, true, true]),
        ("16777217", [false, true, true]),
        ("0.123456789", [false, true, true]),
        ("9007199254740993", [false, false, true]),
        ("12345678901234567.89", [false, false, false]),
        ("25000000000000000001", [false, false, false]),
        ("1e-400", [false, false, false]),
    ] {
        let single = as_single.then(|| number.parse::<f32>().unwrap());
        let double = as_double.then(|| number.parse::<f64>().unwrap());
        let value = as_value.then(|| serde_json::from_str::<Value>(number).unwrap());
        assert_exact(from_document(number), single, number);
        assert_exact(from_document(number), double, number);
        assert_exact(from_document(number), value.clone(), number);
        for kind in [Kind::Json, Kind::Text] {
            assert_exact(from_column(kind.clone(), number), single, number);
            assert_exact(from_column(kind, number), double, number);
        }
        assert_exact(from_column(Kind::Json, &tagged(number)).map(content), value.clone(), number);
        let map = value.map(|value| BTreeMap::from([("a".to_owned(), value)]));
        assert_exact(from_column(Kind::Json, &format!(r#"{{"a": {number}}}"#)), map, number);
    }
    assert_eq!(from_document::<u128>("25000000000000000001"), Ok(25_000_000_000_000_000_001));
    assert_eq!(from_column::<f32>(Kind::Float, "-Infinity"), Ok(f32::NEG_INFINITY));
    assert!(from_column::<f64>(Kind::Float, "NaN").unwrap().is_nan());
    let private = from_document::<Value>(r#"{"$serde_json::private::RawValue": "1"}"#);
    assert!(private.unwrap_err().contains("reserved"));
}
