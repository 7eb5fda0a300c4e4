//! Commands of clients, the status of a node, and named calls.

use bytes::Bytes;
use lovebird_core::format::identity::{ClusterName, GroupId};
use lovebird_core::format::note;
use lovebird_core::ports::transport::calls::{NAMED, Traffic};
use lovebird_core::ports::transport::{
    ClockReading, ClusterInfo, Member, ProposalKind, ProposeOpen, ProposeRequest, Role, Status,
    TransportError, TransportResult,
};

use super::{Frame, Wire, convert_optional, known_variant, required};
use crate::limits::OPERATOR_MESSAGE_BYTES_MAX;
use crate::proto::{self, propose_message};

impl Wire for ProposeRequest {
    type Proto = proto::ProposeRequest;

    fn into_proto(self) -> proto::ProposeRequest {
        let kind = match self.kind {
            ProposalKind::Commands => proto::ProposalKind::Commands,
            ProposalKind::Openings => proto::ProposalKind::Openings,
        };
        let (run, notes) = note::split(self.batch);
        proto::ProposeRequest {
            id: self.id,
            timeout_ms: self.timeout_ms,
            codec: self.codec.into(),
            count: self.count,
            run,
            kind: kind.into(),
            notes,
            is_divisible: self.is_divisible,
        }
    }

    fn from_proto(proto: proto::ProposeRequest) -> TransportResult<Self> {
        let codec = u8::try_from(proto.codec)
            .map_err(|_| TransportError::Malformed(format!("unknown codec {}", proto.codec)))?;
        let kind = match known_variant(proto.kind, "proposal kind")? {
            proto::ProposalKind::Commands => ProposalKind::Commands,
            proto::ProposalKind::Openings => ProposalKind::Openings,
        };
        let batch = note::join(proto.run, &proto.notes)
            .ok_or_else(|| TransportError::Malformed("the notes do not fit their records".to_owned()))?;
        Ok(ProposeRequest {
            id: proto.id,
            kind,
            timeout_ms: proto.timeout_ms,
            codec,
            count: proto.count,
            batch,
            is_divisible: proto.is_divisible,
        })
    }
}

impl Wire for Frame<ProposeOpen, ProposeRequest> {
    type Proto = proto::ProposeMessage;

    fn into_proto(self) -> proto::ProposeMessage {
        let kind = match self {
            Frame::Open(ProposeOpen { cluster, group, forwarded, incarnation: life }) => {
                propose_message::Kind::Open(proto::ProposeOpen { cluster: cluster.0, group, forwarded, life })
            }
            Frame::Message(request) => propose_message::Kind::Request(request.into_proto()),
        };
        proto::ProposeMessage { kind: Some(kind) }
    }

    fn from_proto(proto: proto::ProposeMessage) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind")? {
            propose_message::Kind::Open(proto::ProposeOpen { cluster, group, forwarded, life }) => {
                Frame::Open(ProposeOpen {
                    cluster: ClusterName(cluster),
                    group,
                    forwarded,
                    incarnation: life,
                })
            }
            propose_message::Kind::Request(request) => Frame::Message(Wire::from_proto(request)?),
        })
    }
}

/// All requests that only name a group have the same fields.
impl Wire for GroupId {
    type Proto = proto::StatusRequest;

    fn into_proto(self) -> proto::StatusRequest {
        proto::StatusRequest { group: self }
    }

    fn from_proto(proto: proto::StatusRequest) -> TransportResult<Self> {
        Ok(proto.group)
    }
}

pub(super) fn write_role(role: Role) -> i32 {
    i32::from(match role {
        Role::Leader => proto::Role::Leader,
        Role::Follower => proto::Role::Follower,
        Role::Candidate => proto::Role::Candidate,
        Role::Learner => proto::Role::Learner,
    })
}

pub(super) fn read_role(role: i32) -> TransportResult<Role> {
    match proto::Role::try_from(role) {
        Ok(proto::Role::Leader) => Ok(Role::Leader),
        Ok(proto::Role::Follower) => Ok(Role::Follower),
        Ok(proto::Role::Candidate) => Ok(Role::Candidate),
        Ok(proto::Role::Learner) => Ok(Role::Learner),
        Ok(proto::Role::Unspecified) | Err(_) => {
            Err(TransportError::Malformed(format!("unknown role {role}")))
        }
    }
}

impl Wire for Status {
    type Proto = proto::StatusReply;

    fn into_proto(self) -> proto::StatusReply {
        proto::StatusReply {
            id: self.id,
            role: write_role(self.role),
            term: self.term,
            leader: self.leader,
            committed: self.committed,
            applied: self.applied,
            snapshot: self.snapshot,
            first: self.first,
            last: self.last,
            members: self.members.into_iter().map(Wire::into_proto).collect(),
            version: self.version.map(Wire::into_proto),
            cluster: Some(self.cluster.into_proto()),
            versions: Some(self.versions.into_proto()),
            supported: self.supported.map(Wire::into_proto),
            hold: self.hold,
            history: self.history.map(Wire::into_proto),
            clock: self
                .clock
                .map(|clock| proto::ClockReading { wall_ns: clock.wall_ns, log_time_ns: clock.log_time_ns }),
        }
    }

    fn from_proto(proto: proto::StatusReply) -> TransportResult<Self> {
        let role = read_role(proto.role)?;
        Ok(Status {
            id: proto.id,
            role,
            term: proto.term,
            leader: proto.leader,
            committed: proto.committed,
            applied: proto.applied,
            snapshot: proto.snapshot,
            first: proto.first,
            last: proto.last,
            members: proto.members.into_iter().map(Member::from_proto).collect::<TransportResult<_>>()?,
            version: convert_optional(proto.version)?,
            // Older nodes do not send information about their cluster. The rest of their status is still useful, above all during a rolling
            // upgrade.
            cluster: ClusterInfo::from_proto(proto.cluster.unwrap_or_default())?,
            versions: convert_optional(proto.versions)?.unwrap_or_default(),
            supported: convert_optional(proto.supported)?,
            hold: proto.hold,
            history: convert_optional(proto.history)?,
            clock: proto
                .clock
                .map(|clock| ClockReading { wall_ns: clock.wall_ns, log_time_ns: clock.log_time_ns }),
        })
    }
}

/// The name and the arguments of a named call.
impl Wire for (String, Bytes) {
    type Proto = proto::CallRequest;

    fn into_proto(self) -> proto::CallRequest {
        proto::CallRequest { name: self.0, arguments: self.1 }
    }

    fn from_proto(proto: proto::CallRequest) -> TransportResult<Self> {
        // Decoded, the arguments may take many times their size.
        if proto.arguments.len() > OPERATOR_MESSAGE_BYTES_MAX {
            return Err(TransportError::Malformed("the arguments of the call are too large".to_owned()));
        }
        Ok((proto.name, proto.arguments))
    }

    fn traffic(&self) -> Option<&'static Traffic> {
        NAMED.iter().find(|(name, ..)| *name == self.0).map(|(.., traffic)| traffic)
    }
}

/// The reply to a named call.
impl Wire for Bytes {
    type Proto = proto::CallReply;

    fn into_proto(self) -> proto::CallReply {
        proto::CallReply { reply: self }
    }

    fn from_proto(proto: proto::CallReply) -> TransportResult<Self> {
        Ok(proto.reply)
    }
}
