//! Feeds, links and views.

mod declarations;
mod delivery;
mod failures;
mod format;
mod holds;
mod one_node;
mod readers;
mod restores;
mod servers;
pub mod shop;
mod sinks;
mod soak;
mod views;
