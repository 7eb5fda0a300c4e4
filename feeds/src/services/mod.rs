//! Ready-made state machines: topics and tables.

pub(crate) mod topic;
pub(crate) mod dead_letter;
pub mod table;
