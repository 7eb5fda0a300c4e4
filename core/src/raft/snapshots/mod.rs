//! Takes, exports and receives snapshots.

mod manager;
mod export;
mod receive;

pub(crate) use export::{EXPORT_BYTES, export};
pub(crate) use manager::{SnapshotManager, SnapshotManagerHandle};
pub(crate) use receive::SnapshotInstaller;
