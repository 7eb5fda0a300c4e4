//! Split a service into many Raft groups. [The guide](crate::guide::groups) explains how.

#[cfg(not(madsim))]
pub use crate::connect::{connect_groups, connect_groups_tls, lazy_groups, lazy_groups_tls};
pub use lovebird_core::client::LazyGroups;
pub use lovebird_core::error::GroupsError;
pub use lovebird_core::format::directory;
pub use lovebird_core::format::directory::{Arrangement, Directory, GroupLimits, group_of};
pub use lovebird_core::format::identity::GroupId;
pub use lovebird_core::node::LocalState;
pub use lovebird_core::node::groups::Group;
