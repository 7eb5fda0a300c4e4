//! Records and migrations that fail in a store.

mod migration;
mod on_disk;
