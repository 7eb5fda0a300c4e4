//! The operator of a scripted run, and the tools. The operator does not know what was damaged, and does only what the
//! messages of the nodes say.

mod advice;
mod growth;
mod lost_link;
mod rescue;
mod all_disks;
mod backup;
mod archive;
mod place;

pub(crate) use advice::{describe_nodes, follow_advice};
pub(crate) use archive::Archive;
pub(crate) use backup::{Backup, empty_folder, ends_of};
pub(crate) use growth::{add_newcomers, grow_from};
pub(crate) use lost_link::reset_lost_link;
pub(crate) use place::Weather;
pub(crate) use rescue::rescue;
