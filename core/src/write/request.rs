//! Checks the form of a request with commands.

use crate::format::codec::{Bincode, Codec, CodecError};
use crate::format::record::{Number, RecordError, check_batch, records_in};
use crate::ports::limits::{BATCH_BYTES_MAX, REQUEST_RECORDS_MAX};
use crate::ports::transport::{ProposalKind, ProposeRequest};
use crate::session::Opening;

#[derive(Debug, thiserror::Error)]
pub(super) enum Malformed {
    #[error("this node does not support codec {0}")]
    Codec(u8),
    #[error("the request has no commands")]
    Empty,
    #[error("the request has {0} commands; at most {REQUEST_RECORDS_MAX} are allowed")]
    TooManyCommands(u32),
    #[error("the request has {0} bytes; at most {BATCH_BYTES_MAX} are allowed")]
    TooLarge(usize),
    #[error("{0}")]
    Records(RecordError),
    #[error("a session opening must not belong to a session")]
    NumberedOpening,
    #[error("invalid session opening: {0}")]
    UnreadableOpening(CodecError),
    #[error("{0}")]
    OpeningBeyondLimits(String),
}

pub(super) fn check(request: &ProposeRequest) -> Result<(), Malformed> {
    if request.codec != Bincode::ID {
        return Err(Malformed::Codec(request.codec));
    }
    if request.count == 0 {
        return Err(Malformed::Empty);
    }
    if request.count > REQUEST_RECORDS_MAX {
        return Err(Malformed::TooManyCommands(request.count));
    }
    if request.batch.len() > BATCH_BYTES_MAX {
        return Err(Malformed::TooLarge(request.batch.len()));
    }
    check_batch(&request.batch, request.count).map_err(Malformed::Records)?;
    match request.kind {
        // The leader decodes each command, because the result depends on the version in force.
        ProposalKind::Commands => Ok(()),
        ProposalKind::Openings => check_openings(&request.batch),
    }
}

/// All replicas must be able to apply these records, so an invalid one must not enter the log.
fn check_openings(batch: &[u8]) -> Result<(), Malformed> {
    for record in records_in(batch) {
        let record = record.map_err(Malformed::Records)?;
        if record.number != Number::NONE {
            return Err(Malformed::NumberedOpening);
        }
        let opening = Bincode::decode::<Opening>(record.payload).map_err(Malformed::UnreadableOpening)?;
        opening.check().map_err(Malformed::OpeningBeyondLimits)?;
    }
    Ok(())
}
