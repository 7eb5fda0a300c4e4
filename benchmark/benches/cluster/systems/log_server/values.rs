//! The values of the records.

use base64::prelude::{BASE64_STANDARD, Engine};
use lovebird_benchmark::Rng;

/// The size of a value as JSON.
pub(crate) const VALUE_BYTES: usize = 100;

/// The value of the record with this number. It is a JSON string of random characters, so that no two records have anything in common.
pub(super) fn value(number: u64) -> String {
    let mut noise = [0; VALUE_BYTES * 3 / 4];
    Rng::new(number).fill(&mut noise);
    format!("\"{}\"", &BASE64_STANDARD.encode(noise)[..VALUE_BYTES - 2])
}
