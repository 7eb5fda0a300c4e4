//! States on disk: what the library does for any store.

mod contract;
mod files;
mod images;
pub mod till;
