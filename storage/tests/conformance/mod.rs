//! Checks that the stores keep the contracts of their traits, and that the formats on disk do not change.
#![allow(clippy::unwrap_used, unreachable_pub)]

#[path = "../support/log.rs"]
mod support;

mod stores;
mod formats;
mod group_formats;
mod sealed_segments;
