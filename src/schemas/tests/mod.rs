//! Tests of the comparison and of the committed file.

#![allow(clippy::unwrap_used)]

mod types;
mod routes;
mod file;
mod service;
