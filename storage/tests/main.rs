//! The tests that use the storage from outside. They are one program, because each further program must be linked.
#![allow(clippy::unwrap_used, unreachable_pub, missing_docs)]

mod support;
mod hooked_disk;

mod conformance;
mod log;
mod snapshots;
mod faults;
mod full_disk;
mod descriptors;
mod corpora;
mod rescue;
// `cargo test --workspace` turns the feature on.
#[cfg(feature = "tool")]
mod tool;
