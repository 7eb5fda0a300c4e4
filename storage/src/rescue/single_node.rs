//! Creates the membership of a cluster with only one node, and a log entry with this membership. Also creates the node's vote for itself.

use std::collections::{BTreeMap, BTreeSet};

use lovebird_core::format::codec::{Bincode, Codec, CodecError};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::era::{self, Fork};
use lovebird_core::format::identity::{GroupId, Membership, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::runtime;

/// Returns a membership with one voter and no other member. In all groups except group 0, the address is empty.
pub(super) fn membership(id: RaftId, address: &str) -> Membership {
    let members = BTreeMap::from([(id, address.to_owned())]);
    Membership { voters: vec![BTreeSet::from([id])], members, ..Membership::default() }
}

/// Returns a vote of the node for itself, in a term after `term`. No node was the leader in this new term. The vote is not committed, so
/// the node is not the leader yet. After the node has started, it elects itself in a later term.
///
/// With a `fork`, the term begins a new [`era`]. Only feeds and Kafka's clients look at eras, and both need further groups. So a lone
/// group gives no fork, and keeps its small terms.
///
/// Returns `None` if there is no next term.
pub(super) fn vote(id: RaftId, term: u64, fork: Option<Fork>) -> Option<Vote> {
    let term = match fork {
        Some(fork) => era::first_term(term, fork, runtime::unix_time())?,
        None => term.checked_add(1)?,
    };
    Some(Vote { term, node: id, committed: false })
}

/// Returns a log entry that sets the membership. The entry has the same format as the membership entries that consensus writes.
pub(super) fn entry(group: GroupId, at: EntryId, membership: &Membership) -> Result<Entry, CodecError> {
    let mut entry = Entry::new(EntryKind::Membership, membership.encode()?.into());
    (entry.header.codec, entry.header.group) = (Bincode::ID, group);
    (entry.header.term, entry.header.raft_index) = (at.term, at.raft_index);
    Ok(entry)
}
