//! Jobs: event time, joins, and reprocessing.

mod declarations;
mod flaws;
mod joins;
mod metrics;
mod models;
mod reprocessing;
mod deletion;
mod time;
