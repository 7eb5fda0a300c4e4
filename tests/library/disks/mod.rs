//! Nodes whose files are damaged or have lost their ends, or whose disks are nearly full or read-only.

mod damaged_entries;
mod holds;
mod read_only;
mod room;
mod short_files;
