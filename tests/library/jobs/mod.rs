//! Jobs: event time, joins, and reprocessing.

mod declarations;
mod flaws;
mod joins;
mod metrics;
mod models;
mod reprocessing;
mod replacement;
mod deletion;
mod time;
