//! States on disk: what the library does for any store.

mod changed_history;
mod commits;
mod contract;
mod cruel_disk;
mod every_file;
mod files;
mod healing;
mod images;
mod large_stores;
mod redb_limits;
mod small_disk;
mod sql;
pub mod till;
mod waiting;
