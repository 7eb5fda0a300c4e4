//! Decides whether `rust_decimal`'s `Decimal` keeps a number. It takes a float or a string, and rounds what it cannot hold.

use std::any::type_name;

use super::numbers::{as_float, digits, is_short};

/// How the type describes itself in an error.
pub(super) const DESCRIPTION: &str = "a Decimal type representing a fixed-point number";

/// The digits after the point.
const PLACES_MAX: usize = 28;

/// All digits together form an integer below this one.
const MANTISSA_END: u128 = 1 << 96;

fn is_decimal<T>() -> bool {
    type_name::<T>().contains("rust_decimal::")
}

/// Fails if `T` is a decimal, and would round the number in this string.
pub fn check_string<T>(text: &str) -> Result<(), String> {
    if holds_string(text) || !is_decimal::<T>() { Ok(()) } else { Err(rounding(text)) }
}

/// Fails if `T` is a decimal, and would change the digits of this float.
pub(super) fn check_float<T>(float: f64) -> Result<(), String> {
    if !is_decimal::<T>() || holds_float(float) { Ok(()) } else { Err(rounding(&format!("{float:?}"))) }
}

pub(super) fn rounding(number: &str) -> String {
    format!(
        "the number {number:.60} would be rounded by its decimal type: use a string with at most {PLACES_MAX} digits"
    )
}

/// For a number of a JSON text that an `f64` keeps.
pub(super) fn holds_number(number: &str) -> bool {
    is_short(number, f64::DIGITS) || as_float(number).is_none_or(holds_float)
}

/// The type reads the float as Rust writes it. If another form is equally short and near, nobody knows which one was sent.
fn holds_float(float: f64) -> bool {
    let text = float.to_string();
    holds_string(&text) && digits(&text) == digits(&serde_json::Value::from(float).to_string())
}

/// Also true for a text that is no number, because the type refuses that by itself.
pub(super) fn holds_string(text: &str) -> bool {
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-._eE".contains(&byte));
    if !is_numeric || is_short(text, PLACES_MAX as u32) {
        return true;
    }
    let plain = text.replace('_', "");
    let (mantissa, exponent) = plain.split_once(['e', 'E']).unwrap_or((plain.as_str(), ""));
    let mantissa = mantissa.trim_start_matches(['+', '-']);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    // Once the type has begun to round, it reads no exponent. Otherwise it may drop zeros.
    let fraction = if exponent.is_empty() { fraction.trim_end_matches('0') } else { fraction };
    let shift = exponent.strip_prefix('-').map_or(0, |shift| shift.parse().unwrap_or(usize::MAX));
    fraction.len().saturating_add(shift) <= PLACES_MAX
        && ["0", whole, fraction].concat().parse::<u128>().is_ok_and(|all| all < MANTISSA_END)
}
