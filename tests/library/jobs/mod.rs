//! Jobs: event time, joins, and reprocessing.

pub mod counts;
mod declarations;
mod flaws;
mod joins;
mod reprocessing;
mod deletion;
mod time;
