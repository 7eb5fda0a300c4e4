//! Questions about the history.

use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::transport::{HistoryReply, HistoryRequest, HistoryStatus, TransportResult};

use super::{Wire, read, write};
use crate::proto;

impl Wire for HistoryRequest {
    type Proto = proto::HistoryRequest;

    fn into_proto(self) -> proto::HistoryRequest {
        proto::HistoryRequest { cluster: self.cluster.0, group: self.group, question: write(&self.question) }
    }

    fn from_proto(proto: proto::HistoryRequest) -> TransportResult<Self> {
        Ok(HistoryRequest {
            cluster: ClusterName(proto.cluster),
            group: proto.group,
            question: read(&proto.question, "question")?,
        })
    }
}

impl Wire for HistoryReply {
    type Proto = proto::HistoryReply;

    fn into_proto(self) -> proto::HistoryReply {
        proto::HistoryReply { reply: write(&self) }
    }

    fn from_proto(proto: proto::HistoryReply) -> TransportResult<Self> {
        read(&proto.reply, "reply")
    }
}

impl Wire for HistoryStatus {
    type Proto = proto::HistoryStatus;

    fn into_proto(self) -> proto::HistoryStatus {
        let HistoryStatus { first, snapshots, bytes } = self;
        proto::HistoryStatus { first, snapshots, bytes }
    }

    fn from_proto(
        proto::HistoryStatus { first, snapshots, bytes }: proto::HistoryStatus,
    ) -> TransportResult<Self> {
        Ok(HistoryStatus { first, snapshots, bytes })
    }
}
