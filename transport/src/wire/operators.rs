//! Requests of operators: changes of the members, hand-over and snapshots.

use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::transport::{
    Change, ChangeReply, ChangeRequest, ClusterInfo, ExportPiece, FollowerProgress, HandOverReply,
    HandOverRequest, Member, MembershipVersion, SnapshotProgress, Standing, TransportError, TransportResult,
};

use super::common::{read_model, write_model};
use super::{Wire, convert_optional, convert_required, known_variant, required};
use crate::proto::{self, change, change_reply, hand_over_reply};

fn write_standing(standing: Standing) -> i32 {
    let standing = match standing {
        Standing::Voter => proto::Standing::Voter,
        Standing::Joining => proto::Standing::Joining,
        Standing::Leaving => proto::Standing::Leaving,
        Standing::Learner => proto::Standing::Learner,
    };
    standing.into()
}

/// Converts the role of a member, as a node sends it.
fn read_standing(number: i32) -> TransportResult<Standing> {
    Ok(match known_variant(number, "standing")? {
        // Older versions had no learners, so they send no role. All members of such a cluster vote.
        proto::Standing::Unspecified | proto::Standing::Voter => Standing::Voter,
        proto::Standing::Joining => Standing::Joining,
        proto::Standing::Leaving => Standing::Leaving,
        proto::Standing::Learner => Standing::Learner,
    })
}

/// Converts the role for a new member, as an operator sends it. The role is required: an operator who wants a learner must not
/// get a voter by default.
fn read_target_standing(number: i32) -> TransportResult<Standing> {
    match known_variant(number, "standing")? {
        proto::Standing::Voter => Ok(Standing::Voter),
        proto::Standing::Learner => Ok(Standing::Learner),
        proto::Standing::Unspecified | proto::Standing::Joining | proto::Standing::Leaving => {
            let text = format!("cannot add a node with standing {number}: expected a voter or a learner");
            Err(TransportError::Malformed(text))
        }
    }
}

impl Wire for MembershipVersion {
    type Proto = proto::MembershipVersion;

    fn into_proto(self) -> proto::MembershipVersion {
        proto::MembershipVersion { term: self.term, number: self.raft_index }
    }

    fn from_proto(proto: proto::MembershipVersion) -> TransportResult<Self> {
        Ok(MembershipVersion { term: proto.term, raft_index: proto.number })
    }
}

impl Wire for FollowerProgress {
    type Proto = proto::Following;

    fn into_proto(self) -> proto::Following {
        let snapshot = self.snapshot.map(|SnapshotProgress { sent, length }| proto::Sending { sent, length });
        proto::Following { held: self.held, silent_ms: self.silent_ms, snapshot }
    }

    fn from_proto(proto: proto::Following) -> TransportResult<Self> {
        let snapshot =
            proto.snapshot.map(|proto::Sending { sent, length }| SnapshotProgress { sent, length });
        Ok(FollowerProgress { held: proto.held, silent_ms: proto.silent_ms, snapshot })
    }
}

impl Wire for Member {
    type Proto = proto::Member;

    fn into_proto(self) -> proto::Member {
        proto::Member {
            id: self.id,
            address: self.address,
            incarnation: self.incarnation,
            standing: write_standing(self.standing),
            following: self.following.map(Wire::into_proto),
        }
    }

    fn from_proto(proto: proto::Member) -> TransportResult<Self> {
        Ok(Member {
            id: proto.id,
            incarnation: proto.incarnation,
            address: proto.address,
            standing: read_standing(proto.standing)?,
            following: convert_optional(proto.following)?,
        })
    }
}

impl Wire for ClusterInfo {
    type Proto = proto::ClusterInfo;

    fn into_proto(self) -> proto::ClusterInfo {
        proto::ClusterInfo {
            id: self.id.0,
            key: self.key,
            name: self.name,
            initial_members: self.initial_members.into_iter().collect(),
            model: write_model(self.model),
        }
    }

    fn from_proto(proto: proto::ClusterInfo) -> TransportResult<Self> {
        Ok(ClusterInfo {
            id: ClusterId(proto.id),
            key: proto.key,
            name: proto.name,
            initial_members: proto.initial_members.into_iter().collect(),
            model: read_model(proto.model)?,
        })
    }
}

impl Wire for Change {
    type Proto = proto::Change;

    fn into_proto(self) -> proto::Change {
        let kind = match self {
            Change::Add { node, address, standing } => {
                let standing = write_standing(standing);
                change::Kind::Add(proto::AddMember { node, address, standing })
            }
            Change::Promote { node } => change::Kind::Promote(proto::PromoteMember { node }),
            Change::Remove { node } => change::Kind::Remove(proto::RemoveMember { node }),
            Change::Replace { old, node, address } => {
                change::Kind::Replace(proto::ReplaceMember { old, node, address })
            }
            Change::Move { node, address } => change::Kind::Move(proto::MoveMember { node, address }),
            Change::Voters { nodes } => {
                change::Kind::Voters(proto::SetVoters { nodes: nodes.into_iter().collect() })
            }
            Change::Hold { version } => change::Kind::Hold(proto::HoldVersion { version }),
            Change::Release => change::Kind::Release(proto::ReleaseVersion {}),
        };
        proto::Change { kind: Some(kind) }
    }

    fn from_proto(proto: proto::Change) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind of change")? {
            change::Kind::Add(proto::AddMember { node, address, standing }) => {
                Change::Add { node, address, standing: read_target_standing(standing)? }
            }
            change::Kind::Promote(proto::PromoteMember { node }) => Change::Promote { node },
            change::Kind::Remove(proto::RemoveMember { node }) => Change::Remove { node },
            change::Kind::Replace(proto::ReplaceMember { old, node, address }) => {
                Change::Replace { old, node, address }
            }
            change::Kind::Move(proto::MoveMember { node, address }) => Change::Move { node, address },
            change::Kind::Voters(proto::SetVoters { nodes }) => {
                Change::Voters { nodes: nodes.into_iter().collect() }
            }
            change::Kind::Hold(proto::HoldVersion { version }) => Change::Hold { version },
            change::Kind::Release(proto::ReleaseVersion {}) => Change::Release,
        })
    }
}

impl Wire for ChangeRequest {
    type Proto = proto::ChangeRequest;

    fn into_proto(self) -> proto::ChangeRequest {
        proto::ChangeRequest {
            group: self.group,
            change: Some(self.change.into_proto()),
            expected: self.expected.map(Wire::into_proto),
            forwarded: self.forwarded,
            life: self.incarnation,
        }
    }

    fn from_proto(proto: proto::ChangeRequest) -> TransportResult<Self> {
        Ok(ChangeRequest {
            group: proto.group,
            change: convert_required(proto.change, "change")?,
            expected: convert_optional(proto.expected)?,
            forwarded: proto.forwarded,
            incarnation: proto.life,
        })
    }
}

impl Wire for ChangeReply {
    type Proto = proto::ChangeReply;

    fn into_proto(self) -> proto::ChangeReply {
        let in_doubt = matches!(self, ChangeReply::Unknown { .. });
        let kind = match self {
            ChangeReply::CatchingUp { node, following, last, remaining_ms, groups_left } => {
                let following = Some(following.into_proto());
                change_reply::Kind::CatchingUp(proto::CatchingUp {
                    node,
                    following,
                    last,
                    remaining_ms,
                    groups_left,
                })
            }
            ChangeReply::Unknown { reason } => {
                change_reply::Kind::Refused(proto::Refused { reason, retry: true })
            }
            ChangeReply::Done { version } => change_reply::Kind::Done(version.into_proto()),
            ChangeReply::Refused { reason, retry } => {
                change_reply::Kind::Refused(proto::Refused { reason, retry })
            }
        };
        proto::ChangeReply { kind: Some(kind), in_doubt }
    }

    fn from_proto(proto: proto::ChangeReply) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind")? {
            change_reply::Kind::CatchingUp(proto::CatchingUp {
                node,
                following,
                last,
                remaining_ms,
                groups_left,
            }) => {
                let following = convert_required(following, "progress of the node")?;
                ChangeReply::CatchingUp { node, following, last, remaining_ms, groups_left }
            }
            change_reply::Kind::Refused(proto::Refused { reason, .. }) if proto.in_doubt => {
                ChangeReply::Unknown { reason }
            }
            change_reply::Kind::Done(version) => ChangeReply::Done { version: Wire::from_proto(version)? },
            change_reply::Kind::Refused(proto::Refused { reason, retry }) => {
                ChangeReply::Refused { reason, retry }
            }
        })
    }
}

impl Wire for HandOverRequest {
    type Proto = proto::HandOverRequest;

    fn into_proto(self) -> proto::HandOverRequest {
        proto::HandOverRequest {
            group: self.group,
            to: self.to,
            forwarded: self.forwarded,
            life: self.incarnation,
        }
    }

    fn from_proto(proto: proto::HandOverRequest) -> TransportResult<Self> {
        Ok(HandOverRequest {
            group: proto.group,
            to: proto.to,
            forwarded: proto.forwarded,
            incarnation: proto.life,
        })
    }
}

impl Wire for HandOverReply {
    type Proto = proto::HandOverReply;

    fn into_proto(self) -> proto::HandOverReply {
        let kind = match self {
            HandOverReply::Done { leader } => hand_over_reply::Kind::Done(leader),
            HandOverReply::Refused { reason, retry } => {
                hand_over_reply::Kind::Refused(proto::Refused { reason, retry })
            }
        };
        proto::HandOverReply { kind: Some(kind) }
    }

    fn from_proto(proto: proto::HandOverReply) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind")? {
            hand_over_reply::Kind::Done(leader) => HandOverReply::Done { leader },
            hand_over_reply::Kind::Refused(proto::Refused { reason, retry }) => {
                HandOverReply::Refused { reason, retry }
            }
        })
    }
}

/// The log index that the newest snapshot covers.
impl Wire for u64 {
    type Proto = proto::TakeSnapshotReply;

    fn into_proto(self) -> proto::TakeSnapshotReply {
        proto::TakeSnapshotReply { index: self }
    }

    fn from_proto(proto: proto::TakeSnapshotReply) -> TransportResult<Self> {
        Ok(proto.index)
    }
}

impl Wire for ExportPiece {
    type Proto = proto::ExportPiece;

    fn into_proto(self) -> proto::ExportPiece {
        proto::ExportPiece { index: self.index, length: self.length, bytes: self.bytes }
    }

    fn from_proto(proto: proto::ExportPiece) -> TransportResult<Self> {
        Ok(ExportPiece { index: proto.index, length: proto.length, bytes: proto.bytes })
    }
}
