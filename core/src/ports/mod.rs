//! The interfaces to time, tasks, randomness, disk and network. This crate uses all five only through these interfaces.
//!
//! Each interface has several implementations: the real one, one in memory, and one for the simulator. This module also contains the rights
//! and the limits of callers, and the bounded queue in which their requests wait.

pub mod runtime;
pub mod disk;
#[doc(hidden)]
pub mod disk_calls;
pub mod log_store;
pub mod snapshot_store;
#[doc(hidden)]
pub mod store_folders;
pub mod room;
pub mod past;
pub mod group_stores;
pub mod metadata_store;
#[doc(hidden)]
pub mod medium;
#[doc(hidden)]
pub mod skip_files;
pub mod transport;
pub mod access;
pub mod tenants;
pub mod secret;
pub mod limits;
pub mod budget;
pub(crate) mod queue;
pub(crate) mod overload;
#[doc(hidden)]
pub mod throttle;
#[doc(hidden)]
pub mod extension;
