//! Queries of clients, and their answers.

use bytes::BytesMut;
use lovebird_core::format::identity::ClusterName;
use lovebird_core::format::reply::push_reply;
use lovebird_core::ports::transport::{
    Answers, Confirm, QueryOpen, QueryOutcome, QueryPart, QueryReply, QueryRequest, TransportError,
    TransportResult,
};

use super::{Frame, Wire, required};
use crate::proto::{self, answers, query_message};

impl Wire for Frame<QueryOpen, QueryRequest> {
    type Proto = proto::QueryMessage;

    fn into_proto(self) -> proto::QueryMessage {
        let kind = match self {
            Frame::Open(QueryOpen { cluster, group }) => {
                query_message::Kind::Open(proto::QueryOpen { cluster: cluster.0, group })
            }
            Frame::Message(request) => query_message::Kind::Request(request.into_proto()),
        };
        proto::QueryMessage { kind: Some(kind) }
    }

    fn from_proto(proto: proto::QueryMessage) -> TransportResult<Self> {
        Ok(match required(proto.kind, "kind")? {
            query_message::Kind::Open(proto::QueryOpen { cluster, group }) => {
                Frame::Open(QueryOpen { cluster: ClusterName(cluster), group })
            }
            query_message::Kind::Request(request) => Frame::Message(Wire::from_proto(request)?),
        })
    }
}

impl Wire for QueryRequest {
    type Proto = proto::QueryRequest;

    fn into_proto(self) -> proto::QueryRequest {
        let parts = self.parts.into_iter().map(Wire::into_proto).collect();
        proto::QueryRequest { id: self.id, parts, run: self.batch }
    }

    fn from_proto(proto: proto::QueryRequest) -> TransportResult<Self> {
        let parts = proto.parts.into_iter().map(QueryPart::from_proto).collect::<TransportResult<_>>()?;
        Ok(QueryRequest { id: proto.id, parts, batch: proto.run })
    }
}

impl Wire for QueryPart {
    type Proto = proto::QueryPart;

    fn into_proto(self) -> proto::QueryPart {
        let read = match self.confirm {
            Some(Confirm::Quorum) => proto::Read::Linearizable,
            Some(Confirm::Lease) => proto::Read::Lease,
            None => proto::Read::Stale,
        };
        proto::QueryPart {
            read: read.into(),
            at_least: self.at_least,
            timeout_ms: self.timeout_ms,
            count: self.count,
        }
    }

    fn from_proto(proto: proto::QueryPart) -> TransportResult<Self> {
        let confirm = match proto::Read::try_from(proto.read) {
            Ok(proto::Read::Linearizable) => Some(Confirm::Quorum),
            Ok(proto::Read::Lease) => Some(Confirm::Lease),
            Ok(proto::Read::Stale) => None,
            // An unknown kind of read is an error. If the node guessed, the client could get an older state than it asked for.
            Ok(proto::Read::Unspecified) | Err(_) => {
                return Err(TransportError::Malformed(format!("unknown read kind {}", proto.read)));
            }
        };
        if proto.count == 0 {
            return Err(TransportError::Malformed("a part of the request has no queries".to_owned()));
        }
        let (at_least, timeout_ms, count) = (proto.at_least, proto.timeout_ms, proto.count);
        Ok(QueryPart { confirm, at_least, timeout_ms, count })
    }
}

impl Wire for QueryReply {
    type Proto = proto::QueryReply;

    fn into_proto(self) -> proto::QueryReply {
        proto::QueryReply { id: self.id, answers: self.answers.into_iter().map(Wire::into_proto).collect() }
    }

    fn from_proto(proto: proto::QueryReply) -> TransportResult<Self> {
        let answers = proto.answers.into_iter().map(Answers::from_proto).collect::<TransportResult<_>>()?;
        Ok(QueryReply { id: proto.id, answers })
    }
}

impl Wire for Answers {
    type Proto = proto::Answers;

    fn into_proto(self) -> proto::Answers {
        let outcome = match self.outcome {
            QueryOutcome::Answered { index, answers } => {
                answers::Outcome::Answered(proto::Answered { index, answers, panicked: false })
            }
            QueryOutcome::Panicked { index } => {
                let mut answers = BytesMut::new();
                for _ in 0..self.count {
                    push_reply(&mut answers, Err("the state machine panicked on this query"));
                }
                let answers = answers.freeze();
                answers::Outcome::Answered(proto::Answered { index, answers, panicked: true })
            }
            QueryOutcome::Failed { reason, applied, retry } => {
                answers::Outcome::Failed(proto::Failed { reason, applied, retry })
            }
        };
        proto::Answers { first: self.first, count: self.count, outcome: Some(outcome) }
    }

    fn from_proto(proto: proto::Answers) -> TransportResult<Self> {
        let outcome = match required(proto.outcome, "answers' outcome")? {
            answers::Outcome::Answered(proto::Answered { index, panicked: true, .. }) => {
                QueryOutcome::Panicked { index }
            }
            answers::Outcome::Answered(proto::Answered { index, answers, panicked: false }) => {
                QueryOutcome::Answered { index, answers }
            }
            answers::Outcome::Failed(proto::Failed { reason, applied, retry }) => {
                QueryOutcome::Failed { reason, applied, retry }
            }
        };
        if proto.count == 0 {
            return Err(TransportError::Malformed("an answer belongs to no query".to_owned()));
        }
        Ok(Answers { first: proto.first, count: proto.count, outcome })
    }
}
