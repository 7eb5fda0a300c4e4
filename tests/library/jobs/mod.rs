//! Jobs: event time, joins, and reprocessing.

pub mod counts;
mod declarations;
mod flaws;
mod joins;
mod metrics;
mod models;
pub mod on_disk;
mod on_redb;
mod reprocessing;
mod deletion;
mod time;
