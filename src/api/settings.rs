//! Further settings of a node, for its [`NodeBuilder`](crate::NodeBuilder) and for a test cluster.

#[cfg(not(madsim))]
pub use crate::builder::Dns;
pub use lovebird_core::history::{Keep, ReplayLimits};
pub use lovebird_core::node::{Audit, Config};
pub use lovebird_storage::Compression;
