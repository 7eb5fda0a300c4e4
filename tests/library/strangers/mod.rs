//! Strangers and broken clients attack a node. The tests check how the node answers.

mod error_privacy;
mod extremes;
mod false_leaders;
mod huge_requests;
mod impossible_terms;
mod stalled_stream;
