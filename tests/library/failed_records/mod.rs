//! Records that cannot be applied, on nodes that park or skip them. Also migrations that fail.

mod automatic;
mod debugger;
pub mod fragile;
mod migration;
mod on_disk;
mod operator;
