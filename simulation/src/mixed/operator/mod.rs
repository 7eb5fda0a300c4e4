//! The operator of a scripted run, and the tools. The operator does not know what was damaged, and does only what the
//! messages of the nodes say.

mod advice;
mod growth;
mod rescue;
mod all_disks;
mod backup;

pub(crate) use advice::follow_advice;
pub(crate) use growth::{add_newcomers, grow_from};
pub(crate) use rescue::rescue;
