//! Feeds into real sinks, and after restores.

mod format;
mod loads;
mod postgres_setups;
mod restores;
pub mod servers;
mod sinks;
mod soak;
mod transfers;
mod trials;
