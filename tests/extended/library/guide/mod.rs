//! Code that the guide quotes. Each module has the content of a user's `main.rs`, or a part of it.
//!
//! These examples are not doctests, because they need an integration or would start a server.
#![allow(dead_code, reason = "the functions that start servers are only type-checked")]

mod sqlite;
mod ready_sinks;
mod own_sink;
mod one_node;
mod table;
mod reprocessing;
mod second_job;
#[rustfmt::skip]
mod postgres;
mod job_on_disk;
