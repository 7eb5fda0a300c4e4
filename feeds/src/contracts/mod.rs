//! What a sink and a feed promise each other. Nothing here knows a cluster.

pub(crate) mod cursor;
pub(crate) mod sink;
pub(crate) mod sink_failure;
pub(crate) mod in_memory;
pub mod conformance;
