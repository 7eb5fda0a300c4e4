//! The types of columns, and which values they hold. A database would round or reinterpret many others without an error.

use time::macros::format_description;
use time::{Date, Time, UtcOffset};

use crate::value::Value;

/// With an exponent of four digits, a decimal of this length is still within the limits of PostgreSQL's `numeric`.
const DECIMAL_BYTES_MAX: usize = 6_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Bool,
    I16,
    I32,
    I64,
    /// An integer that may not fit into an `i64`.
    WideInteger,
    F32,
    F64,
    Decimal,
    Text,
    Bytes,
    Uuid,
    Date,
    Timestamp,
    LocalTimestamp,
    Json,
    /// SQLite's column without a type, which converts nothing.
    Any,
    /// SQLite's column of a type such as `DECIMAL` or `DATETIME`, which turns a text that looks like a number into one.
    NumberOrText,
}

/// The value of one column in one row.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// No value.
    Null,
    /// An integer, or a boolean as 0 or 1.
    Integer(i64),
    /// Never NaN, which SQLite would store as null. That is the text `NaN`.
    Float(f64),
    /// A string, or the literal of any other value.
    Text(String),
    /// Binary data.
    Bytes(Vec<u8>),
}

/// How a column takes a value.
#[derive(Debug, PartialEq)]
pub(crate) enum Fit {
    Exact(Cell),
    /// A time whose nanoseconds or offset the cell lacks.
    Rounded {
        cell: Cell,
        exact: Value,
    },
    Refused(Value),
}

impl Kind {
    /// The kind for a value whose schema is unknown.
    pub(crate) fn of(value: &Value) -> Kind {
        match value {
            Value::Bool(_) => Kind::Bool,
            Value::Integer(number) if i64::try_from(*number).is_ok() => Kind::I64,
            Value::Integer(_) | Value::Huge(_) => Kind::WideInteger,
            Value::F32(_) | Value::F64(_) => Kind::F64,
            Value::Text(_) => Kind::Text,
            Value::Bytes(_) => Kind::Bytes,
            Value::Null | Value::Some(_) | Value::List(_) | Value::Map(_) => Kind::Json,
        }
    }

    /// A kind that holds the values of both.
    pub(crate) fn or(self, other: Kind) -> Kind {
        use Kind::*;
        match (self, other) {
            _ if self == other => self,
            (I64 | WideInteger, I64 | WideInteger) => WideInteger,
            (F32 | F64, F32 | F64) => F64,
            _ => Json,
        }
    }

    /// The kind of time that a text is written as, whether or not its numbers are in range.
    pub(crate) fn of_time(text: &str) -> Option<Kind> {
        let (day, clock) = text.split_once('T').unwrap_or((text, ""));
        if !has_form(day.get(day.len().checked_sub(10)?..)?, "9999-99-99") {
            return None;
        }
        if clock.is_empty() {
            return Some(Kind::Date);
        }
        let kind = if clock.contains(['Z', '+', '-']) { Kind::Timestamp } else { Kind::LocalTimestamp };
        has_form(clock.get(..8)?, "99:99:99").then_some(kind)
    }

    pub(crate) fn fit(self, value: Value) -> Fit {
        let cell = match (self, &value) {
            (Kind::Any, _) => return Kind::of(&value).fit(value),
            (Kind::NumberOrText, _) => {
                return match Kind::Any.fit(value.clone()) {
                    Fit::Exact(Cell::Text(text)) if looks_like_number(&text) => Fit::Refused(value),
                    fit => fit,
                };
            }
            (Kind::Text, _) => return Fit::Exact(Cell::Text(value.into_text())),
            (Kind::Json, _) => Some(Cell::Text(value.json())),
            (Kind::Bool, Value::Bool(value)) => Some(Cell::Integer(i64::from(*value))),
            (Kind::I16, Value::Integer(number)) => integer::<i16>(*number),
            (Kind::I32, Value::Integer(number)) => integer::<i32>(*number),
            (Kind::I64, Value::Integer(number)) => integer::<i64>(*number),
            (Kind::WideInteger | Kind::Decimal, Value::Integer(_) | Value::Huge(_)) => {
                Some(Cell::Text(value.json()))
            }
            (Kind::F32, _) => {
                exact_float(&value).filter(|it| it.is_nan() || f64::from(*it as f32) == *it).map(float)
            }
            (Kind::F64, _) | (Kind::Decimal, Value::F32(_) | Value::F64(_)) => exact_float(&value).map(float),
            (Kind::Bytes, Value::Bytes(bytes)) => Some(Cell::Bytes(bytes.clone())),
            (Kind::Bytes, Value::List(values)) => {
                values.iter().map(byte).collect::<Option<_>>().map(Cell::Bytes)
            }
            (Kind::Decimal, Value::Text(text)) if is_decimal(text) => Some(Cell::Text(text.clone())),
            (Kind::Uuid, Value::Text(text)) if has_form(text, "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx") => {
                Some(Cell::Text(text.clone()))
            }
            (Kind::Date, Value::Text(text)) if date(text).is_some() => Some(Cell::Text(text.clone())),
            (Kind::Timestamp | Kind::LocalTimestamp, Value::Text(text)) => {
                return timestamp(text, self).unwrap_or(Fit::Refused(value));
            }
            _ => None,
        };
        cell.map_or(Fit::Refused(value), Fit::Exact)
    }

    /// The cell for a value that JSON Schema allows in another spelling than the column's.
    pub(crate) fn fit_respelled(self, value: &Value) -> Option<Cell> {
        let usual = match (self, value) {
            (Kind::Uuid, Value::Text(text)) => Value::Text(text.to_ascii_lowercase()),
            (Kind::Timestamp, Value::Text(text)) => Value::Text(text.to_ascii_uppercase()),
            (Kind::Decimal, Value::Text(text)) => Value::Text(text.strip_prefix('+')?.to_owned()),
            (_, Value::F64(number)) if number.fract() == 0.0 => Value::Integer(*number as i128),
            _ => return None,
        };
        match self.fit(usual) {
            Fit::Exact(cell) | Fit::Rounded { cell, .. } => Some(cell),
            Fit::Refused(_) => None,
        }
    }
}

fn integer<T: TryFrom<i128> + Into<i64>>(number: i128) -> Option<Cell> {
    T::try_from(number).ok().map(|number| Cell::Integer(number.into()))
}

/// Says yes to a little more than SQLite does.
fn looks_like_number(text: &str) -> bool {
    let before_nul = text.split('\0').next().unwrap_or_default();
    before_nul.trim().parse::<f64>().is_ok() && before_nul.contains(|c: char| c.is_ascii_digit())
}

fn byte(value: &Value) -> Option<u8> {
    if let Value::Integer(number) = value { u8::try_from(*number).ok() } else { None }
}

fn exact_float(value: &Value) -> Option<f64> {
    match *value {
        Value::F32(number) => Some(number.into()),
        Value::F64(number) => Some(number),
        Value::Integer(number) if number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS => Some(number as f64),
        _ => None,
    }
}

fn float(number: f64) -> Cell {
    if number.is_nan() { Cell::Text("NaN".to_owned()) } else { Cell::Float(number) }
}

/// In `form`, `9` stands for a digit, and `x` for a hexadecimal one in lower case.
fn has_form(text: &str, form: &str) -> bool {
    text.len() == form.len()
        && text.bytes().zip(form.bytes()).all(|(byte, wanted)| match wanted {
            b'9' => byte.is_ascii_digit(),
            b'x' => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
            _ => byte == wanted,
        })
}

/// `007` is no decimal, because the column would lose its zeros.
fn is_decimal(text: &str) -> bool {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let whole = whole.strip_prefix('-').unwrap_or(whole);
    [whole, fraction].iter().all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
        && (whole == "0" || !whole.starts_with('0'))
        && matches!(exponent.parse(), Ok(-9_999..=9_999))
        && text.len() <= DECIMAL_BYTES_MAX
}

/// A day of the years 1 to 9999. PostgreSQL writes other years differently than ISO 8601.
fn date(text: &str) -> Option<Date> {
    let date = Date::parse(text, format_description!("[year]-[month]-[day]")).ok()?;
    (date.year() >= 1 && !text.starts_with('+')).then_some(date)
}

/// Reads RFC 3339. PostgreSQL keeps microseconds and no offset, and refuses an offset of 16 hours.
///
/// The parser `Rfc3339` would also take a leap second, and other spellings of `T` and `Z`. A column would not give those back.
fn timestamp(text: &str, kind: Kind) -> Option<Fit> {
    let zone_begins = if kind == Kind::Timestamp { text.rfind(['Z', '+', '-'])? } else { text.len() };
    let (local, zone) = text.split_at(zone_begins);
    let (day, clock) = local.split_once('T')?;
    date(day)?;
    Time::parse(clock, format_description!("[hour]:[minute]:[second][optional [.[subsecond]]]")).ok()?;
    if !matches!(zone, "" | "Z") {
        let offset = UtcOffset::parse(zone, format_description!("[offset_hour]:[offset_minute]"));
        offset.ok().filter(|offset| offset.whole_hours().abs() < 16)?;
    }
    let (micros, nanos) = local.split_at(local.len().min("9999-99-99T99:99:99.999999".len()));
    let cell = Cell::Text([micros, zone].concat());
    let is_exact = nanos.bytes().all(|digit| digit == b'0') && matches!(zone, "" | "Z" | "+00:00");
    Some(if is_exact { Fit::Exact(cell) } else { Fit::Rounded { cell, exact: Value::Text(text.to_owned()) } })
}
