//! Jobs with their state on disk.

pub mod on_disk;
mod on_redb;
