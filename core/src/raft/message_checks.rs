//! Refuses messages that would make openraft panic. The terms in messages are checked in [`super::terms`].

use crate::ports::log_store::Vote;
use crate::ports::transport::{AppendRequest, Route, TransportError, TransportResult};

/// Checks the vote in a message from a leader.
pub(crate) fn check_leader(route: &Route, vote: Vote) -> TransportResult<()> {
    match vote.committed {
        true => check_sender(route, vote),
        false => Err(malformed("its sender is not an elected leader")),
    }
}

/// Checks the vote in a message from a candidate.
pub(crate) fn check_candidate(route: &Route, vote: Vote) -> TransportResult<()> {
    match vote.committed {
        true => Err(malformed("its sender asks for votes, but already leads")),
        false => check_sender(route, vote),
    }
}

/// Checks that the entries have no gaps, and that the first one follows `previous`.
pub(crate) fn check_entries(request: &AppendRequest) -> TransportResult<()> {
    let mut before = request.previous;
    for entry in request.entries.iter().map(|entry| entry.id()) {
        let next = before.map_or(Some(0), |before| before.raft_index.checked_add(1));
        let follows = next == Some(entry.raft_index) && before.is_none_or(|before| before.term <= entry.term);
        if !follows {
            return Err(malformed("there is a gap between its entries"));
        }
        before = Some(entry);
    }
    Ok(())
}

fn check_sender(route: &Route, vote: Vote) -> TransportResult<()> {
    if vote.node != route.from || vote.node == route.to {
        return Err(malformed("its vote is not for its sender"));
    }
    Ok(())
}

fn malformed(reason: &str) -> TransportError {
    crate::sometimes!("a message of another node makes no sense, and is refused");
    TransportError::Malformed(format!("the message contradicts itself: {reason}"))
}
