//! A job queue with priorities, a visibility timeout, retries and dead letters.
//!
//! [`service`] is the state machine, which runs on every node. [`client`] is the interface for producers and workers.

pub mod service;
pub mod client;
#[cfg(any(test, madsim))]
pub mod workload;
