//! Writes queued operations to disk. Also prepares new segments and frees old ones.

pub(super) mod queue;
pub(super) mod driver;
pub(super) mod manual_writer;
pub(super) mod writer;
pub(super) mod usage;
mod pending_footer;
mod cache;
mod forward;
pub(super) mod spare;
mod removal;
