//! Takes, fetches, exports and receives snapshots.

mod manager;
mod holds;
mod metered;
pub(crate) mod borrow;
mod fetch;
pub(super) mod closed;
pub(super) mod images;
mod export;
mod receive;
mod provenance;

pub(crate) use export::{EXPORT_BYTES, export};
pub(crate) use fetch::SnapshotFetcher;
pub(crate) use holds::Holds;
pub(crate) use manager::{SnapshotManager, SnapshotManagerHandle};
pub(crate) use metered::MeteredSnapshots;
pub(crate) use provenance::Provenance;
pub(crate) use receive::SnapshotInstaller;
