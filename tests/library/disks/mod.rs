//! Nodes whose files are damaged or have lost their ends, or whose disks are nearly full.

mod damaged_entries;
mod holds;
mod room;
mod short_files;
