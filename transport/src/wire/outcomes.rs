//! Outcomes of proposed commands.
//!
//! The generated protobuf code has two enums of outcomes: one for a reply, and one for a part of a reply. Only the enum for replies has the
//! outcome `parts`, so a part cannot contain parts. Both enums have all other outcomes. To write such an outcome into a reply, the code
//! first converts it to the enum for parts, and then to the enum for replies. Reading does the same in the opposite direction.

use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{
    Outcome, Part, ProposeReply, TransportError, TransportResult, refusal_wire,
};

use super::{Wire, required};
use crate::proto::{self, part, propose_reply};

impl Wire for ProposeReply {
    type Proto = proto::ProposeReply;

    fn into_proto(self) -> proto::ProposeReply {
        let outcome = match self.outcome {
            Outcome::Parts(parts) => {
                let parts = parts.into_iter().map(Wire::into_proto).collect();
                propose_reply::Outcome::Parts(proto::Parts { parts })
            }
            one => match write_one(one) {
                part::Outcome::Committed(it) => propose_reply::Outcome::Committed(it),
                part::Outcome::NotCommitted(it) => propose_reply::Outcome::NotCommitted(it),
                part::Outcome::Unknown(it) => propose_reply::Outcome::Unknown(it),
                part::Outcome::Expired(it) => propose_reply::Outcome::Expired(it),
                part::Outcome::ReplyGone(it) => propose_reply::Outcome::ReplyGone(it),
            },
        };
        proto::ProposeReply { id: self.id, outcome: Some(outcome) }
    }

    fn from_proto(proto: proto::ProposeReply) -> TransportResult<Self> {
        let outcome = match required(proto.outcome, "outcome")? {
            propose_reply::Outcome::Parts(proto::Parts { parts }) => {
                Outcome::Parts(parts.into_iter().map(Part::from_proto).collect::<TransportResult<_>>()?)
            }
            propose_reply::Outcome::Committed(it) => read_one(part::Outcome::Committed(it)),
            propose_reply::Outcome::NotCommitted(it) => read_one(part::Outcome::NotCommitted(it)),
            propose_reply::Outcome::Unknown(it) => read_one(part::Outcome::Unknown(it)),
            propose_reply::Outcome::Expired(it) => read_one(part::Outcome::Expired(it)),
            propose_reply::Outcome::ReplyGone(it) => read_one(part::Outcome::ReplyGone(it)),
        };
        Ok(ProposeReply { id: proto.id, outcome })
    }
}

impl Wire for Part {
    type Proto = proto::Part;

    fn into_proto(self) -> proto::Part {
        proto::Part { count: self.count, outcome: Some(write_one(self.outcome)) }
    }

    fn from_proto(proto: proto::Part) -> TransportResult<Self> {
        if proto.count == 0 {
            return Err(TransportError::Malformed("a part of the outcome has no records".to_owned()));
        }
        Ok(Part { count: proto.count, outcome: read_one(required(proto.outcome, "part's outcome")?) })
    }
}

/// Converts an outcome without parts.
///
/// # Panics
/// Panics if the outcome has parts.
fn write_one(outcome: Outcome) -> part::Outcome {
    match outcome {
        Outcome::Committed { first_index, replies } => {
            part::Outcome::Committed(proto::Committed { first_index, replies })
        }
        Outcome::NotCommitted(Refusal { code, retry, reason, .. }) => {
            part::Outcome::NotCommitted(proto::NotCommitted {
                reason,
                retry,
                code: refusal_wire::name_of(code).to_owned(),
            })
        }
        Outcome::Unknown { reason } => part::Outcome::Unknown(proto::Unknown { reason }),
        Outcome::Expired => part::Outcome::Expired(proto::Expired {}),
        Outcome::ReplyGone { index } => part::Outcome::ReplyGone(proto::ReplyGone { index }),
        Outcome::Parts(parts) => {
            panic!("a part of an outcome contains {} parts, which the contract forbids", parts.len())
        }
    }
}

fn read_one(outcome: part::Outcome) -> Outcome {
    match outcome {
        part::Outcome::Committed(proto::Committed { first_index, replies }) => {
            Outcome::Committed { first_index, replies }
        }
        part::Outcome::NotCommitted(proto::NotCommitted { reason, retry, code }) => {
            Outcome::NotCommitted(refusal_wire::read(reason, &code, retry))
        }
        part::Outcome::Unknown(proto::Unknown { reason }) => {
            Outcome::Unknown { reason: refusal_wire::read_text(reason) }
        }
        part::Outcome::Expired(proto::Expired {}) => Outcome::Expired,
        part::Outcome::ReplyGone(proto::ReplyGone { index }) => Outcome::ReplyGone { index },
    }
}
