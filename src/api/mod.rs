//! Sorts the types of the other crates into modules, so that the first page of the documentation stays short.

pub mod clients;
pub mod subscriptions;
pub mod shards;
pub mod operations;
pub mod status;
pub mod settings;
pub mod services;
