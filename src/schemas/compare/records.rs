//! Compares two versions of the schema of a log's records.

use serde_json::Value;

use super::Direction::{Input, Output};
use super::routes::line;
use super::schema::Schema;
use super::values::Comparison;

/// Lists the changes from one JSON Schema to another that would break a reader of a log, as sentences. A log keeps records of both
/// schemas, and has readers of both. So an old reader must accept each new record, and a new reader each old one.
///
/// A new optional field is safe, unless the old schema refuses unknown fields. This assumes that no old record has used that
/// field's name for something else. The other rules are [those for a service](crate::guide::schemas).
///
/// The time grows with the number of combinations that `anyOf`, `oneOf` and `allOf` allow, so limit schemas from strangers.
pub fn breaks_for_readers(old: &Value, new: &Value) -> Vec<String> {
    let whole = |root| Schema { root, parts: vec![root] };
    let mut lines = Vec::new();
    for (direction, sent, accepted) in [(Output, new, old), (Input, old, new)] {
        let mut comparison = Comparison::new(direction);
        comparison.schemas("", &whole(sent), &whole(accepted));
        for found in comparison.breaks {
            let line = line(&["the value"], &found.path, &found.what);
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    lines
}
