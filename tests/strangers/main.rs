//! Strangers and broken clients attack a node. The tests check how the node answers.
#![allow(clippy::unwrap_used, missing_docs)]

mod extremes;
mod false_leaders;
mod refusals;
mod requests;
