//! Reads JSON without any loss, or says where it is wrong. A record in the log is never read here.
//!
//! 1. A scan of the [tokens](mod@tokens) refuses serde_json's private names, and finds the [`numbers`] that a float would round.
//! 2. serde_json reads the text, *watched* by a wrapper. For plain structs and enums, that is all.
//! 3. If the type has skipped a value, or hidden one in a buffer, a *survey* finds out by *trials* what has become of each part.

pub mod decimals;
pub mod numbers;
mod objection;
mod survey;
pub mod tokens;
mod trials;
mod watched;

use std::any::type_name;
use std::fmt::Display;

use serde::de::{DeserializeOwned, Deserializer};

use crate::names;
use numbers::Risks;
use objection::{Reason, recording};
use tokens::{as_number, is_name, tokens, unquoted};
use trials::{Reader, Trials};
use watched::Watch;

/// serde_json turns an object with such a name into another value, here or when a replica decodes it.
const PRIVATE_PREFIX: &str = "$serde_json::private::";

/// Why a text is refused.
pub struct Mistake {
    /// It has a line and a column, if they are known.
    pub error: serde_json::Error,
    /// The name of a field that the type does not know.
    pub field: Option<String>,
    /// A name in the text that is near to that of a missing field.
    pub misspelt: Option<String>,
}

impl Mistake {
    /// A mistake at this byte of `json`.
    fn at(json: &[u8], at: usize, text: impl Display) -> Mistake {
        let lines = json[..at].split(|byte| *byte == b'\n');
        let (line, column) = lines.fold((0, 0), |(count, _), line| (count + 1, line.len() + 1));
        let error = serde::de::Error::custom(format_args!("{text} at line {line} column {column}"));
        Mistake { error, field: None, misspelt: None }
    }
}

/// Like `serde_json::from_slice`, but fails if the value would lack anything that the text says.
pub fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, Mistake> {
    let watch = Watch { risks: scan(json)?, ..Watch::default() };
    let (result, reasons) = recording(|| watch.read::<T>(json));
    let value = result.map_err(|error| Mistake { error, field: None, misspelt: misspelt(json, &reasons) })?;
    if watch.has_doubt.get() {
        let reader: Reader = |watch, json| watch.read::<T>(json).is_ok();
        // Two types can have one name, and two functions one address.
        let kind = (type_name::<T>(), reader as usize);
        survey::check(kind, Trials { json, reader, usual: &reasons, count: 0 })?;
    }
    Ok(value)
}

/// The first two steps alone, for a caller that can show a text to its type only once, and lets the type skip fields.
///
/// Behind one of serde's buffers, this finds only the numbers that serde_json itself rounds.
pub struct ExactNumbers<'a>(Watch<'a>);

impl<'a> ExactNumbers<'a> {
    /// Scans the text. Fails if it has a private name of serde_json.
    pub fn of(json: &'a [u8]) -> serde_json::Result<Self> {
        let risks = scan(json).map_err(|mistake| mistake.error)?;
        Ok(ExactNumbers(Watch { risks, ..Watch::default() }))
    }

    /// Wraps serde_json's deserializer for the same text. The result fails where the type would round a number.
    pub fn over<'de>(&self, deserializer: impl Deserializer<'de>) -> impl Deserializer<'de> {
        self.0.over(deserializer)
    }
}

fn scan(json: &[u8]) -> Result<Risks<'_>, Mistake> {
    let mut risks = Risks::default();
    for token in tokens(json) {
        let text = &json[token.clone()];
        if let Some(number) = as_number(text) {
            risks.add(number);
        } else if matches!(text, [b'"', b'$' | b'\\', ..])
            && is_name(json, &token)
            && unquoted(text).starts_with(PRIVATE_PREFIX)
        {
            let text = format!("the names that begin with `{PRIVATE_PREFIX}` are reserved");
            return Err(Mistake::at(json, token.start, text));
        }
    }
    risks.count_harmless(json);
    Ok(risks)
}

fn misspelt(json: &[u8], reasons: &[Reason]) -> Option<String> {
    let Reason::Missing(missing) = reasons.iter().rfind(|reason| **reason != Reason::Other)? else {
        return None;
    };
    let mut given = tokens(json).filter(|token| is_name(json, token)).map(|token| unquoted(&json[token]));
    given.find(|name| names::is_slip(name, missing)).map(String::from)
}
