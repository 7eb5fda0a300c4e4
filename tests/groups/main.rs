//! Tests of many groups on one cluster, with nodes in the test's own process.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

mod service;
mod cluster;

mod builder;
mod clients;
mod founding;
mod limits;
mod moves;
mod neighbours;
mod readiness;
mod restarts;
mod sleep;
mod unread_replies;
