//! Feeds, links and views.

mod declarations;
mod delivery;
mod failures;
mod format;
mod holds;
mod lag;
mod one_node;
mod orders;
mod postgres_setups;
mod readers;
mod reasons;
mod restores;
pub mod servers;
pub mod shop;
mod sinks;
mod soak;
mod transfers;
mod views;
