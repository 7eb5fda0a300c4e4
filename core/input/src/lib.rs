//! Reads what comes from outside. A number is kept exactly, or refused. A name that nobody knows is refused, with the nearest known one.
//!
//! **This crate is internal.** Its interface may change in any release, so depend on the crate `lovebird` instead.
#![forbid(unsafe_code)]

pub mod json;
pub mod names;
pub mod parameters;
