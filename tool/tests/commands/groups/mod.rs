//! The commands for a cluster with many groups.

pub(crate) mod nodes;

mod running;
mod disasters;
mod deletion;
