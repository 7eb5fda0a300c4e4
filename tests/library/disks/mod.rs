//! Nodes whose files have lost their ends, or whose disks are nearly full.

mod holds;
mod room;
mod short_files;
