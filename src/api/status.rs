//! What a node reports of itself and of its cluster. [The guide](crate::guide::monitoring) shows how to watch it.

pub use lovebird_core::error::Stopped;
pub use lovebird_core::format::versions::Versions;
pub use lovebird_core::monitoring::{NodeState, NodeWatch};
pub use lovebird_core::ports::transport::{
    ClockReading, ClusterInfo, Divergence, FollowerProgress, GroupsReport, Health, HistoryStatus,
    Measurements, Member, NodeEvent, ReplicaActivity, ReplicaStatus, Report, Role, SnapshotProgress, Status,
    Timings,
};
