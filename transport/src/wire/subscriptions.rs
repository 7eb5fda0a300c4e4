//! Subscriptions to the log.

use std::num::NonZeroU64;

use lovebird_core::format::entry::encode_entries;
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::transport::events::{EventFilter, KeyHash};
use lovebird_core::ports::transport::{IfPurged, SubscribeReply, SubscribeRequest, TransportResult};

use super::{Wire, entries, known_variant, required};
use crate::proto::{self, subscribe_reply};

impl Wire for SubscribeRequest {
    type Proto = proto::SubscribeRequest;

    fn into_proto(self) -> proto::SubscribeRequest {
        let if_purged = match self.if_purged {
            IfPurged::Tell => proto::IfPurged::Tell,
            IfPurged::SendState => proto::IfPurged::SendState,
        };
        proto::SubscribeRequest {
            cluster: self.cluster.0,
            group: self.group,
            from: self.from,
            if_purged: if_purged.into(),
            life: self.incarnation,
            with_outputs: self.with_outputs,
            events_of: self.events.map(|filter| match filter {
                EventFilter::All => 0,
                EventFilter::OfKey(KeyHash(hash)) => hash.get(),
            }),
        }
    }

    fn from_proto(proto: proto::SubscribeRequest) -> TransportResult<Self> {
        let if_purged = match known_variant(proto.if_purged, "option for purged records")? {
            proto::IfPurged::Tell => IfPurged::Tell,
            proto::IfPurged::SendState => IfPurged::SendState,
        };
        Ok(SubscribeRequest {
            cluster: ClusterName(proto.cluster),
            group: proto.group,
            from: proto.from,
            if_purged,
            with_outputs: proto.with_outputs,
            events: proto
                .events_of
                .map(|hash| NonZeroU64::new(hash).map(KeyHash).map_or(EventFilter::All, EventFilter::OfKey)),
            incarnation: proto.life,
        })
    }
}

impl Wire for SubscribeReply {
    type Proto = proto::SubscribeReply;

    fn into_proto(self) -> proto::SubscribeReply {
        let kind = match self {
            SubscribeReply::Entries(entries) => subscribe_reply::Kind::Entries(encode_entries(&entries)),
            SubscribeReply::State { index, version, bytes, last } => {
                subscribe_reply::Kind::State(proto::StatePiece { index, version, bytes, last })
            }
            SubscribeReply::Purged { first } => subscribe_reply::Kind::Purged(proto::Purged { first }),
            SubscribeReply::Outputs(batch) => subscribe_reply::Kind::Outputs(batch),
            SubscribeReply::Failed(reason) => subscribe_reply::Kind::Failed(reason),
            SubscribeReply::Idle => subscribe_reply::Kind::Idle(proto::Idle {}),
        };
        proto::SubscribeReply { kind: Some(kind) }
    }

    fn from_proto(proto: proto::SubscribeReply) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind")? {
            subscribe_reply::Kind::Entries(bytes) => SubscribeReply::Entries(entries(bytes)?),
            subscribe_reply::Kind::State(proto::StatePiece { index, version, bytes, last }) => {
                SubscribeReply::State { index, version, bytes, last }
            }
            subscribe_reply::Kind::Purged(proto::Purged { first }) => SubscribeReply::Purged { first },
            subscribe_reply::Kind::Outputs(batch) => SubscribeReply::Outputs(batch),
            subscribe_reply::Kind::Failed(reason) => SubscribeReply::Failed(reason),
            subscribe_reply::Kind::Idle(proto::Idle {}) => SubscribeReply::Idle,
        })
    }
}
