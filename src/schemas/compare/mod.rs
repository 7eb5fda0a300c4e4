//! Lists the changes between two documents that would break an old caller or reader.
//!
//! There is one rule: whatever one side may send, the other must accept. For an input the old schema sends and the new one
//! accepts. For an output it is the other way round. In doubt, a change counts as a break.

mod routes;
mod records;
mod values;
mod objects;
mod limits;
mod schema;

use serde_json::Value;

pub use records::breaks_for_readers;
pub(super) use routes::{breaks, has_routes};

/// The members of a document that hold named schemas outside of any route. OpenAPI allows extensions with this prefix.
pub(super) const INPUTS: &str = "x-inputs";
pub(super) const OUTPUTS: &str = "x-outputs";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Direction {
    Input,
    Output,
}

impl Direction {
    fn choose<T>(self, for_input: T, for_output: T) -> T {
        match self {
            Self::Input => for_input,
            Self::Output => for_output,
        }
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
