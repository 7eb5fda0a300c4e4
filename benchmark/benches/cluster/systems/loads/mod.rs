//! A topic of sales, a process that loads it, and the table in PostgreSQL that receives it.

mod backlog;
mod loader;
mod warehouse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use backlog::{Backlog, TopicNodeOptions, run as run_node};
pub(crate) use loader::{LoaderOptions, SinkKind, run as run_loader};
pub(crate) use warehouse::Warehouse;

/// The name of the topic and of the table.
const SALES: &str = "sales";

/// The size of a sale's values without its note.
const FIXED_BYTES: usize = 30;

/// A note repeats the sale's id with this number of digits.
const ID_DIGITS: usize = 10;

/// All fields follow from the id, so that PostgreSQL can check each row.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Sale {
    id: i64,
    customer: String,
    cents: i64,
    note: String,
}

impl Sale {
    /// A sale whose values have `bytes` together.
    fn new(id: i64, bytes: usize) -> Sale {
        Sale {
            id,
            customer: format!("customer-{}", 10_000 + id % 1_000),
            cents: id % 9_973,
            note: format!("{id:0ID_DIGITS$}").repeat(Sale::ids_in_note(bytes)),
        }
    }

    /// The condition in SQL that a row has the values of [`Sale::new`].
    fn condition(bytes: usize) -> String {
        format!(
            "customer = 'customer-' || 10000 + id % 1000 AND cents = id % 9973
             AND note = repeat(lpad(id::text, {ID_DIGITS}, '0'), {})",
            Sale::ids_in_note(bytes)
        )
    }

    fn ids_in_note(bytes: usize) -> usize {
        (bytes - FIXED_BYTES) / ID_DIGITS
    }
}
