//! Types that occur in many messages.

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::format::versions::Versions;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::metadata_store::{Claim, Run};
use lovebird_core::ports::transport::{Route, TransportResult};
use lovebird_core::service::Model;

use super::{Wire, convert_required, known_variant};
use crate::proto;

/// Converts a model to its protobuf number.
pub(super) fn write_model(model: Model) -> i32 {
    let model = match model {
        Model::StateMachine => proto::Model::StateMachine,
        Model::PrimaryBackup => proto::Model::PrimaryBackup,
    };
    model.into()
}

/// Converts a protobuf number to a model.
pub(super) fn read_model(number: i32) -> TransportResult<Model> {
    Ok(match known_variant(number, "model")? {
        proto::Model::StateMachine => Model::StateMachine,
        proto::Model::PrimaryBackup => Model::PrimaryBackup,
    })
}

impl Wire for Versions {
    type Proto = proto::Versions;

    fn into_proto(self) -> proto::Versions {
        proto::Versions { library: self.library, service: self.service }
    }

    fn from_proto(proto: proto::Versions) -> TransportResult<Self> {
        Ok(Versions { library: proto.library, service: proto.service })
    }
}

impl Wire for RaftId {
    type Proto = proto::RaftId;

    fn into_proto(self) -> proto::RaftId {
        proto::RaftId { node: self.node, incarnation: self.incarnation }
    }

    fn from_proto(proto: proto::RaftId) -> TransportResult<Self> {
        Ok(RaftId { node: proto.node, incarnation: proto.incarnation })
    }
}

impl Wire for EntryId {
    type Proto = proto::EntryId;

    fn into_proto(self) -> proto::EntryId {
        proto::EntryId { term: self.term, number: self.raft_index }
    }

    fn from_proto(proto: proto::EntryId) -> TransportResult<Self> {
        Ok(EntryId { term: proto.term, raft_index: proto.number })
    }
}

impl Wire for Run {
    type Proto = proto::Run;

    fn into_proto(self) -> proto::Run {
        proto::Run { number: self.number, token: self.token }
    }

    fn from_proto(proto: proto::Run) -> TransportResult<Self> {
        Ok(Run { number: proto.number, token: proto.token })
    }
}

impl Wire for Claim {
    type Proto = proto::Claim;

    fn into_proto(self) -> proto::Claim {
        proto::Claim { number: self.number, incarnation: self.incarnation }
    }

    fn from_proto(proto: proto::Claim) -> TransportResult<Self> {
        Ok(Claim { number: proto.number, incarnation: proto.incarnation })
    }
}

impl Wire for Vote {
    type Proto = proto::Vote;

    fn into_proto(self) -> proto::Vote {
        proto::Vote { term: self.term, node: Some(self.node.into_proto()), committed: self.committed }
    }

    fn from_proto(proto: proto::Vote) -> TransportResult<Self> {
        Ok(Vote {
            term: proto.term,
            node: convert_required(proto.node, "vote's node")?,
            committed: proto.committed,
        })
    }
}

impl Wire for Route {
    type Proto = proto::Route;

    fn into_proto(self) -> proto::Route {
        proto::Route {
            cluster: self.cluster.0,
            cluster_key: self.cluster_key,
            group: self.group,
            from: Some(self.from.into_proto()),
            to: Some(self.to.into_proto()),
        }
    }

    fn from_proto(proto: proto::Route) -> TransportResult<Self> {
        Ok(Route {
            cluster: ClusterId(proto.cluster),
            cluster_key: proto.cluster_key,
            group: proto.group,
            from: convert_required(proto.from, "sender")?,
            to: convert_required(proto.to, "intended receiver")?,
        })
    }
}
