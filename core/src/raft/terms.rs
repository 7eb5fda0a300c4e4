//! Refuses messages with terms that no honest node can have.
//!
//! A node adopts the highest term that it receives, and saves it. After a message with the highest possible term, no new leader could ever
//! be elected, because no later term exists. Without TLS, anybody could send such a message. So a node refuses a message if its
//! term is more than [`AHEAD_MAX`] higher than the node's own term.
//!
//! Honest clusters never get near this limit. Only elections increase the term. Even a cluster with ten elections a second would need 13
//! years to reach the limit. So a node can still rejoin after years offline.
//!
//! A new node has not learned any term yet, so it accepts every term up to [`NEW_MAX`]. In this way, a new node can join a cluster even if
//! an attacker has raised the cluster's term.
//!
//! Several false requests in a row can raise one member's term by more than [`AHEAD_MAX`]. The other members then refuse its requests.
//! They catch up through its replies, which have a much higher limit. A stranger cannot send a reply.

use crate::format::entry::EntryId;
use crate::planted::{self, Bug};
use crate::ports::log_store::Vote;

/// Maximum difference between a message's term and the receiver's own term.
const AHEAD_MAX: u64 = 1 << 32;

/// The same maximum for a reply. An attacker needs a million requests to move a member this far ahead.
const REPLY_AHEAD_MAX: u64 = 1 << 52;

/// The highest term that a node in term 0 accepts.
const NEW_MAX: u64 = 1 << 62;

/// Checks the terms of the vote and the entries in a message. `own` is the term of this node. The error text is a full sentence.
pub(super) fn check(own: u64, vote: Vote, entries: impl IntoIterator<Item = EntryId>) -> Result<(), String> {
    check_ahead(own, vote, AHEAD_MAX)?;
    match entries.into_iter().find(|entry| entry.term > vote.term) {
        Some(later) => Err(format!("entry {later} is impossible in a message of term {}", vote.term)),
        None => Ok(()),
    }
}

/// Checks the term in a member's reply.
pub(super) fn check_reply(own: u64, vote: Vote) -> Result<(), String> {
    check_ahead(own, vote, REPLY_AHEAD_MAX)
}

fn check_ahead(own: u64, vote: Vote, ahead_max: u64) -> Result<(), String> {
    let highest = if own == 0 { NEW_MAX } else { own.saturating_add(ahead_max) };
    if vote.term > highest && !planted::is(Bug::TakeAnyTerm) {
        return Err(format!(
            "term {} is impossible: it is too far ahead of this node's term {own}",
            vote.term
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::identity::RaftId;

    fn vote(term: u64) -> Vote {
        Vote { term, node: RaftId::new(1, 1), committed: true }
    }

    #[test]
    fn node_that_was_away_for_years_takes_a_later_term_and_no_absurd_one() {
        check(9, vote(9 + AHEAD_MAX), []).unwrap();
        check(7, vote(3), []).unwrap();
        assert!(check(9, vote(10 + AHEAD_MAX), []).is_err());
        assert!(check(7, vote(u64::MAX), []).is_err());
    }

    #[test]
    fn new_node_joins_a_cluster_whatever_its_term_is() {
        check(0, vote(100 * AHEAD_MAX), []).unwrap();
        assert!(check(0, vote(u64::MAX), []).is_err());
    }

    #[test]
    fn entry_is_of_no_later_term_than_the_message_that_names_it() {
        check(7, vote(9), [EntryId::new(9, 1), EntryId::new(3, u64::MAX)]).unwrap();
        assert!(check(7, vote(9), [EntryId::new(9, 1), EntryId::new(10, 2)]).is_err());
    }
}
