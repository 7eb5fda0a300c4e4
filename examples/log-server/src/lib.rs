//! Topics, tables and pipelines as a ready server. A *log* is a topic or a table.

pub mod catalog;
#[cfg(not(madsim))]
pub mod server;
pub mod workload;
