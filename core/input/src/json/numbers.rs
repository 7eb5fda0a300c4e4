//! Decides whether a type keeps a number.
//!
//! serde_json reads a fraction, or an integer beyond 64 bits, as an `f64`, unless the type asks for 128 bits or for the raw text. Only
//! the text shows the digits, and only the type decides. So a scan finds the numbers at risk, and the reader looks out for their floats.

use std::cell::Cell;
use std::collections::HashMap;

use super::tokens::{as_number, tokens};

/// The exact value of no float has more digits.
const DIGITS_MAX: usize = 800;

/// A type that has asked for a float.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Float {
    /// `f32`.
    Single,
    /// `f64`.
    Double,
}

impl Float {
    /// Whether the number is a float of this type, written with any number of digits. So 0.1 is one, and so is C's 0.10000000000000001.
    pub(super) fn holds(self, number: &str) -> bool {
        let spells = |float: f64| {
            let written = digits(number);
            let rounded = || format!("{float:.*e}", written.len().saturating_sub(1));
            is_shortest(number, float) || written.len() <= DIGITS_MAX && digits(&rounded()) == written
        };
        match self {
            Float::Single if is_short(number, f32::DIGITS) => true,
            Float::Double if is_short(number, f64::DIGITS) => true,
            Float::Single => number.parse::<f32>().is_ok_and(|float| {
                float.is_finite() && digits(&format!("{float:e}")) == digits(number) || spells(float.into())
            }),
            Float::Double => number.parse().is_ok_and(spells),
        }
    }

    /// Fails if this type would round the number.
    pub fn check(self, number: &str) -> Result<(), String> {
        match self {
            _ if self.holds(number) => Ok(()),
            Float::Single => Err(rounding(number, number.parse::<f32>().unwrap_or_default())),
            Float::Double => Err(rounding(number, number.parse::<f64>().unwrap_or_default())),
        }
    }
}

fn rounding(number: &str, float: impl std::fmt::Debug) -> String {
    format!(
        "the number {number:.60} would be rounded to {float:?}: use that number, or a string if the type takes one"
    )
}

/// The digits of a number, without the zeros at their ends.
pub(super) fn digits(number: &str) -> String {
    let mantissa = number.chars().take_while(|letter| !matches!(letter, 'e' | 'E'));
    String::from_iter(mantissa.filter(char::is_ascii_digit)).trim_matches('0').to_owned()
}

/// A float that keeps this many digits keeps each number for which this is true.
pub(super) fn is_short(number: &str, digits: u32) -> bool {
    number.len() <= digits as usize && !number.contains(['e', 'E'])
}

/// Whether the float is written back with the digits of this number. If two forms are equally short and near, serde_json and Rust choose
/// different ones.
fn is_shortest(number: &str, float: f64) -> bool {
    let written = digits(number);
    let of_json = serde_json::Number::from_f64(float).map(|float| float.to_string());
    of_json.is_some_and(|text| text == number || digits(&text) == written)
        || float.is_finite() && digits(&format!("{float:e}")) == written
}

/// The float that serde_json makes of a number, if that would come back with other digits. A `serde_json::Value` keeps any other number.
pub fn as_other_float(number: &str) -> Option<f64> {
    if is_short(number, f64::DIGITS) {
        return None;
    }
    as_float(number).filter(|float| !is_shortest(number, *float))
}

/// The numbers of a JSON text that would come back with other digits as an `f64`. The key is the bit pattern of that float.
#[derive(Default)]
pub(super) struct Risks<'a>(HashMap<u64, Risk<'a>>);

struct Risk<'a> {
    number: &'a str,
    /// Whether each such number is the float, only with more digits than it needs.
    is_float: bool,
    /// How often the text has the same float in its shortest form. Each of these may pass.
    harmless: Cell<usize>,
}

impl<'a> Risks<'a> {
    /// Looks at the next number of the text.
    pub(super) fn add(&mut self, number: &'a str) {
        if let Some(float) = as_other_float(number) {
            let first = Risk { number, is_float: true, harmless: Cell::new(0) };
            let risk = self.0.entry(float.to_bits()).or_insert(first);
            if !Float::Double.holds(number) {
                risk.number = number;
                risk.is_float = false;
            }
        }
    }

    /// Call this after the last number.
    pub(super) fn count_harmless(&mut self, json: &[u8]) {
        if self.0.is_empty() {
            return;
        }
        for number in tokens(json).filter_map(|token| as_number(&json[token])) {
            if let Some(float) = as_float(number).filter(|float| is_shortest(number, *float)) {
                self.0.entry(float.to_bits()).and_modify(|risk| *risk.harmless.get_mut() += 1);
            }
        }
    }

    /// Called for each float that a type has taken.
    pub(super) fn check(&self, float: f64, asked: Option<Float>) -> Result<(), String> {
        let Some(risk) = self.0.get(&float.to_bits()) else { return Ok(()) };
        if !(risk.is_float && asked.is_some()) {
            let left = risk.harmless.get().checked_sub(1).ok_or_else(|| rounding(risk.number, float))?;
            risk.harmless.set(left);
        }
        Ok(())
    }
}

/// The float that serde_json makes of a number, unless it reads an integer.
pub(super) fn as_float(number: &str) -> Option<f64> {
    let is_integer = number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok();
    if is_integer { None } else { number.parse().ok() }
}
