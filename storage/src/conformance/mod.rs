//! Tests that every [`LogStore`] and every [`SnapshotStore`] must pass (feature `testing`).
//!
//! The tests use only the traits. So they work for every storage that can be created empty and opened again. This module does not test
//! behavior that is visible only on the disk. For example, it does not test that the store syncs before each acknowledgement.
//!
//! ```
//! use std::sync::Arc;
//! use lovebird_storage::{MemoryStorage, conformance};
//!
//! conformance::log_store(&mut || {
//!     let storage = MemoryStorage::new();
//!     Box::new(move || storage.open(0).expect("opens").0)
//! });
//! ```

mod log_store;
mod snapshot_store;

use std::sync::Arc;

use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::snapshot_store::SnapshotStore;

/// A function that opens the same storage again on each call. Before the next call, the test drops or closes the previous result.
pub type Open<T> = Box<dyn FnMut() -> Arc<T>>;

/// Runs all tests for [`LogStore`]. Each call of `fresh` creates empty storage.
///
/// # Panics
/// Panics if the store breaks its contract.
pub fn log_store(fresh: &mut dyn FnMut() -> Open<dyn LogStore>) {
    for test in log_store::TESTS {
        test(fresh());
    }
}

/// Runs all tests for [`SnapshotStore`]. Each call of `fresh` creates empty storage for group 0.
///
/// # Panics
/// Panics if the store breaks its contract.
pub fn snapshot_store(fresh: &mut dyn FnMut() -> Open<dyn SnapshotStore>) {
    for test in snapshot_store::TESTS {
        test(fresh());
    }
    snapshot_store::snapshot_is_transferred_between_stores(fresh(), fresh());
}
