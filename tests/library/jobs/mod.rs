//! Jobs: event time, joins, and reprocessing.

pub mod counts;
mod declarations;
mod joins;
mod reprocessing;
mod deletion;
mod time;
