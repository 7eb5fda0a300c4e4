//! Messages about the many groups of a cluster.

use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::transport::{
    ArrangeReply, GroupsReport, GroupsRequest, Pulse, ReplicaActivity, ReplicaStatus, TransportResult,
    refusal_wire,
};

use super::clients::{read_role, write_role};
use super::{Wire, read, required, write};
use crate::proto::{self, arrange_reply};

impl Wire for Pulse {
    type Proto = proto::Pulse;

    fn into_proto(self) -> proto::Pulse {
        let Pulse {
            run,
            term,
            members_at,
            has_directory,
            takes_leaders,
            machines,
            stopped,
            declined,
            failed,
            knows_directory,
        } = self;
        proto::Pulse {
            run,
            term,
            members_at,
            has_directory,
            takes_leaders,
            machines,
            stopped,
            declined,
            failed,
            knows_directory,
        }
    }

    fn from_proto(proto: proto::Pulse) -> TransportResult<Self> {
        let proto::Pulse {
            run,
            term,
            members_at,
            has_directory,
            takes_leaders,
            machines,
            stopped,
            declined,
            failed,
            knows_directory,
        } = proto;
        Ok(Pulse {
            run,
            term,
            members_at,
            has_directory,
            takes_leaders,
            machines,
            stopped,
            declined,
            failed,
            knows_directory,
        })
    }
}

impl Wire for GroupsRequest {
    type Proto = proto::GroupsRequest;

    fn into_proto(self) -> proto::GroupsRequest {
        let GroupsRequest { cluster, newer_than, with_replicas } = self;
        proto::GroupsRequest { cluster: cluster.0, newer_than, with_replicas }
    }

    fn from_proto(proto: proto::GroupsRequest) -> TransportResult<Self> {
        let proto::GroupsRequest { cluster, newer_than, with_replicas } = proto;
        Ok(GroupsRequest { cluster: ClusterName(cluster), newer_than, with_replicas })
    }
}

impl Wire for GroupsReport {
    type Proto = proto::GroupsReply;

    fn into_proto(self) -> proto::GroupsReply {
        proto::GroupsReply {
            node: self.node,
            machines: self.machines,
            directory: self.directory.as_ref().map(write),
            replicas: self.replicas.into_iter().map(Wire::into_proto).collect(),
        }
    }

    fn from_proto(proto: proto::GroupsReply) -> TransportResult<Self> {
        Ok(GroupsReport {
            node: proto.node,
            machines: proto.machines,
            directory: proto.directory.map(|bytes| read(&bytes, "directory")).transpose()?,
            replicas: proto.replicas.into_iter().map(Wire::from_proto).collect::<Result<_, _>>()?,
        })
    }
}

impl Wire for ReplicaStatus {
    type Proto = proto::ReplicaStatus;

    fn into_proto(self) -> proto::ReplicaStatus {
        let ReplicaStatus { group, role, term, leader, applied, activity } = self;
        let (is_asleep, stopped) = match activity {
            ReplicaActivity::Awake => (false, None),
            ReplicaActivity::Asleep => (true, None),
            ReplicaActivity::Starting => (false, Some(refusal_wire::STARTING.to_owned())),
            ReplicaActivity::Stopped(reason) => (false, Some(reason)),
        };
        proto::ReplicaStatus { group, role: write_role(role), term, leader, applied, is_asleep, stopped }
    }

    fn from_proto(proto: proto::ReplicaStatus) -> TransportResult<Self> {
        let proto::ReplicaStatus { group, role, term, leader, applied, is_asleep, stopped } = proto;
        let running = if is_asleep { ReplicaActivity::Asleep } else { ReplicaActivity::Awake };
        let activity = stopped.map_or(running, refusal_wire::read_stopped);
        Ok(ReplicaStatus { group, role: read_role(role)?, term, leader, applied, activity })
    }
}

impl Wire for Arrangement {
    type Proto = proto::ArrangeRequest;

    fn into_proto(self) -> proto::ArrangeRequest {
        proto::ArrangeRequest { arrangement: write(&self) }
    }

    fn from_proto(proto: proto::ArrangeRequest) -> TransportResult<Self> {
        read(&proto.arrangement, "arrangement")
    }
}

impl Wire for ArrangeReply {
    type Proto = proto::ArrangeReply;

    fn into_proto(self) -> proto::ArrangeReply {
        let kind = match self {
            ArrangeReply::Done { index } => arrange_reply::Kind::Done(index),
            ArrangeReply::Refused { reason, retry } => {
                arrange_reply::Kind::Refused(proto::Refused { reason, retry })
            }
        };
        proto::ArrangeReply { kind: Some(kind) }
    }

    fn from_proto(proto: proto::ArrangeReply) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind")? {
            arrange_reply::Kind::Done(index) => ArrangeReply::Done { index },
            arrange_reply::Kind::Refused(proto::Refused { reason, retry }) => {
                ArrangeReply::Refused { reason, retry }
            }
        })
    }
}
