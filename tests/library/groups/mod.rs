//! Tests of many groups on one cluster, with nodes in the test's own process.

mod service;
pub mod support;

mod builder;
mod clients;
mod deletion;
mod empty_disks;
mod founding;
mod leader_zone;
mod library_version;
mod limits;
mod moves;
mod neighbours;
mod readiness;
mod recreation;
mod reports;
mod restarts;
mod revivals;
mod sleep;
mod storms;
mod unread_replies;
mod zones;
