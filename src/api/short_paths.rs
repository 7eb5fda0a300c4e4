//! These names have their pages in modules, and also work at the crate's root. Programs use both paths, and
//! `tests/promises/api` checks these.

#[cfg(not(madsim))]
#[doc(hidden)]
pub use crate::builder::remove_data;
#[cfg(not(madsim))]
#[doc(hidden)]
pub use crate::connect::{connect_groups, connect_groups_tls, lazy_groups, lazy_groups_tls, operate_tls};
#[doc(hidden)]
pub use crate::limits::Limits;
#[cfg(not(madsim))]
#[doc(hidden)]
pub use crate::security::{Action, Caller, CallerRole, Denied, TlsError};
#[doc(hidden)]
pub use lovebird_core::client::operator::{CatchingUp, Export, OperatorError, Piece, ZoneMap};
#[doc(hidden)]
pub use lovebird_core::client::subscription::{Event, Logged, Output, Outputs, Subscription};
#[doc(hidden)]
pub use lovebird_core::client::{Attempt, ClientOptions, KEYS_KEPT, Key, LazyGroups};
#[doc(hidden)]
pub use lovebird_core::error::{Cause, GroupsError, Stopped, SubscribeError};
#[doc(hidden)]
pub use lovebird_core::format::directory;
#[doc(hidden)]
pub use lovebird_core::format::directory::{Arrangement, Directory, GroupLimits, group_of};
#[doc(hidden)]
pub use lovebird_core::format::identity::GroupId;
#[doc(hidden)]
pub use lovebird_core::format::position::{InvalidPosition, Position};
#[doc(hidden)]
pub use lovebird_core::format::skip::FailureKind;
#[doc(hidden)]
pub use lovebird_core::format::versions::Versions;
#[doc(hidden)]
pub use lovebird_core::history::{Keep, ReplayLimits};
#[doc(hidden)]
pub use lovebird_core::monitoring::{NodeState, NodeWatch};
#[doc(hidden)]
pub use lovebird_core::node::Audit;
#[doc(hidden)]
pub use lovebird_core::node::groups::Group;
#[doc(hidden)]
pub use lovebird_core::ports::room::{Metered, Reservation, Room, TemporaryFolder};
#[doc(hidden)]
pub use lovebird_core::ports::transport::skips::FailedRecord;
#[doc(hidden)]
pub use lovebird_core::ports::transport::{
    Change, ClockReading, ClusterInfo, Divergence, FollowerProgress, GroupsReport, Health, HistoryStatus,
    Measurements, Member, MembershipVersion, NodeEvent, ReplicaActivity, ReplicaStatus, Report, Role,
    SnapshotProgress, Standing, Status, Timings, TransportError,
};
#[doc(hidden)]
pub use lovebird_core::service::context::Random;
#[doc(hidden)]
pub use lovebird_core::service::reshaping::{MemorySnapshot, OwnedKeys};
#[doc(hidden)]
pub use lovebird_core::service::{Model, NoService};
#[doc(hidden)]
pub use lovebird_core::session::{KeyBudgets, KeyUsage, NAME_BYTES_MAX};
#[doc(hidden)]
pub use lovebird_core::sometimes::sometimes;
#[doc(hidden)]
pub use lovebird_storage::Compression;
