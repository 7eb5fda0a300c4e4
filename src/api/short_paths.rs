//! These names have their pages in modules, and also work at the crate's root. Programs use both paths, and
//! `tests/promises/api` checks these.

#[cfg(not(madsim))]
pub use crate::builder::remove_data;
#[cfg(not(madsim))]
pub use crate::connect::{connect_groups, connect_groups_tls, lazy_groups, lazy_groups_tls, operate_tls};
pub use crate::limits::Limits;
#[cfg(not(madsim))]
pub use crate::security::{Action, Caller, CallerRole, Denied, TlsError};
pub use lovebird_core::client::operator::{CatchingUp, Export, OperatorError, Piece, ZoneMap};
pub use lovebird_core::client::subscription::{Event, Logged, Output, Outputs, Subscription};
pub use lovebird_core::client::{Attempt, ClientOptions, KEYS_KEPT, Key, LazyGroups};
pub use lovebird_core::error::{Cause, GroupsError, Stopped, SubscribeError};
pub use lovebird_core::format::directory;
pub use lovebird_core::format::directory::{Arrangement, Directory, GroupLimits, group_of};
pub use lovebird_core::format::identity::GroupId;
pub use lovebird_core::format::position::{InvalidPosition, Position};
pub use lovebird_core::format::skip::FailureKind;
pub use lovebird_core::format::versions::Versions;
pub use lovebird_core::history::{Keep, ReplayLimits};
pub use lovebird_core::monitoring::{NodeState, NodeWatch};
pub use lovebird_core::node::Audit;
pub use lovebird_core::node::groups::Group;
pub use lovebird_core::ports::room::{Metered, Reservation, Room, TemporaryFolder};
pub use lovebird_core::ports::transport::skips::FailedRecord;
pub use lovebird_core::ports::transport::{
    Change, ClockReading, ClusterInfo, Divergence, FollowerProgress, GroupsReport, Health, HistoryStatus,
    Measurements, Member, MembershipVersion, NodeEvent, ReplicaActivity, ReplicaStatus, Report, Role,
    SnapshotProgress, Standing, Status, Timings, TransportError,
};
pub use lovebird_core::service::context::Random;
pub use lovebird_core::service::reshaping::{MemorySnapshot, OwnedKeys};
pub use lovebird_core::service::{Model, NoService};
pub use lovebird_core::session::{KeyBudgets, KeyUsage, NAME_BYTES_MAX};
pub use lovebird_core::sometimes::sometimes;
pub use lovebird_storage::Compression;
