//! Questions about the history.

use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::transport::calls::{AUDIT, Traffic};
use lovebird_core::ports::transport::{
    HistoryReply, HistoryRequest, HistoryStatus, Question, TransportError, TransportResult,
};

use super::{Wire, read, write};
use crate::proto;

/// Limit for a question without a query. Decoded, it may take ten times as much, and the node has not checked the permission yet.
const QUESTION_BYTES_MAX: usize = 1 << 20;

/// The first byte of `Question::Query`, and of `Question::Blame`.
const TAGS_WITH_QUERY: [u8; 2] = [0, 4];

impl Wire for HistoryRequest {
    type Proto = proto::HistoryRequest;

    fn into_proto(self) -> proto::HistoryRequest {
        proto::HistoryRequest { cluster: self.cluster.0, group: self.group, question: write(&self.question) }
    }

    fn traffic(&self) -> Option<&'static Traffic> {
        matches!(self.question, Question::Compare { .. }).then_some(&AUDIT)
    }

    fn from_proto(proto: proto::HistoryRequest) -> TransportResult<Self> {
        if proto.question.len() > QUESTION_BYTES_MAX && !TAGS_WITH_QUERY.contains(&proto.question[0]) {
            return Err(TransportError::Malformed("the question is too large".to_owned()));
        }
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

#[cfg(test)]
mod tests {
    use lovebird_core::ports::transport::Question;

    use super::*;

    #[test]
    fn only_a_question_with_a_query_may_be_large() {
        let passes = |question| {
            let request = HistoryRequest { cluster: ClusterName(1), group: 2, question };
            HistoryRequest::from_proto(request.clone().into_proto()).is_ok_and(|decoded| decoded == request)
        };
        let large = "x".repeat(QUESTION_BYTES_MAX);
        assert!(passes(Question::Query { index: 1, query: large.clone().into() }));
        assert!(passes(Question::Blame { last: 1, query: large.clone().into() }));
        assert!(!passes(Question::Register { name: large, need: None, incarnation: 0 }));
    }
}
