//! The types that this crate defines for openraft, and conversions between these types and the crate's other types.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::LogId;
use openraft::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use openraft::vote::{RaftLeaderId, RaftVote};

use crate::collections::CollectMap;
use crate::format::codec::{Bincode, Codec};
use crate::format::entry::{Entry, EntryId, EntryKind};
use crate::format::identity::{Membership, RaftId};
use crate::planted::{self, Bug};
use crate::ports::log_store::Vote;
use crate::ports::snapshot_store::SnapshotMeta;
use crate::replica::AppliedEntry;

openraft::declare_raft_types!(
    /// The type configuration for openraft. This configuration does not depend on the user's types.
    pub(crate) Types:
        D = Draft,
        R = AppliedEntry,
        NodeId = RaftId,
        Node = MemberNode,
        Term = u64,
        LeaderId = LeaderId<u64, RaftId>,
        Payload = Draft,
        Entry = LogEntry,
        AsyncRuntime = super::patient_runtime::PatientRuntime,
);

/// openraft's type for a membership, with the ids and addresses of this crate.
pub(crate) type RaftMembership = openraft::Membership<RaftId, MemberNode>;

/// The data that openraft stores about a member for us. A follower clones that of its leader ten times for each append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberNode {
    /// The member's address.
    pub(super) address: Arc<str>,
    /// This member replaces earlier incarnations of the same node. This field contains the ids of those incarnations.
    replaces: Arc<BTreeSet<RaftId>>,
}

impl MemberNode {
    pub(super) fn at(address: String) -> Self {
        MemberNode::default().moved_to(address)
    }

    pub(super) fn moved_to(self, address: String) -> Self {
        MemberNode { address: address.into(), ..self }
    }
}

/// An entry that has no position in the log yet. openraft assigns the position. openraft uses this type for proposals and for the payloads
/// of entries.
#[derive(Clone, PartialEq)]
pub(crate) struct Draft(pub(crate) Entry);

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl RaftPayload for Draft {
    type D = Draft;
    type Membership = RaftMembership;

    fn blank() -> Self {
        Draft(Entry::new(EntryKind::Blank, Bytes::new()))
    }

    fn with_normal(self, data: Draft) -> Self {
        data
    }

    fn with_membership(self, membership: RaftMembership) -> Self {
        let body = from_raft_membership(&membership).encode().expect("a membership is plain data");
        let mut entry = Entry::new(EntryKind::Membership, body.into());
        entry.header.codec = Bincode::ID;
        Draft(entry)
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        Membership::of(&self.0).map(|m| to_raft_membership(&m))
    }
}

/// An entry of the log. The term is stored twice: in the entry itself and in `leader`. openraft needs a reference to the term as a
/// [`CommittedLeaderId`], and `leader` provides this reference.
#[derive(Clone, PartialEq)]
pub(crate) struct LogEntry {
    leader: CommittedLeaderId<u64>,
    entry: Entry,
    is_whole: bool,
}

impl LogEntry {
    pub(crate) fn new(entry: Entry) -> Self {
        LogEntry { leader: CommittedLeaderId::new(entry.header.term), entry, is_whole: true }
    }

    /// Keeps only what openraft reads.
    pub(super) fn without_body(mut self) -> Self {
        if self.entry.header.kind != EntryKind::Membership {
            self.is_whole = std::mem::take(&mut self.entry.body).is_empty();
        }
        self
    }

    pub(super) fn is_whole(&self) -> bool {
        self.is_whole
    }

    pub(super) fn record_count(&self) -> u32 {
        self.entry.header.record_count
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        self.entry.encoded_bytes()
    }

    pub(crate) fn into_entry(self) -> Entry {
        assert!(self.is_whole, "{self} has lost its body");
        self.entry
    }
}

impl fmt::Debug for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.entry, f)
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.entry, f)
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = CommittedLeaderId<u64>;
    type Payload = Draft;

    fn new(log_id: LogId<CommittedLeaderId<u64>>, payload: Draft) -> Self {
        let Draft(mut entry) = payload;
        (entry.header.term, entry.header.raft_index) = (log_id.leader_id.term, log_id.index);
        LogEntry::new(entry)
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId<u64>, u64) {
        (&self.leader, self.entry.header.raft_index)
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        let mut membership = Membership::of(&self.entry)?;
        if planted::is(Bug::SimpleMajority) && membership.is_joint() {
            membership.voters.remove(0);
        }
        Some(to_raft_membership(&membership))
    }
}

pub(crate) fn from_raft_membership(membership: &RaftMembership) -> Membership {
    let replacing = membership.nodes().filter(|(_, place)| !place.replaces.is_empty());
    Membership {
        voters: membership.get_joint_config().clone(),
        members: membership.nodes().map(|(id, place)| (*id, place.address.to_string())).collect_map(),
        replaces: replacing.map(|(id, place)| (*id, BTreeSet::clone(&place.replaces))).collect_map(),
    }
}

/// # Panics
/// Panics if a voter has no address. No code writes such a membership.
pub(crate) fn to_raft_membership(membership: &Membership) -> RaftMembership {
    if membership.voters.is_empty() && membership.members.is_empty() {
        return RaftMembership::default();
    }
    let place = |(id, address): (&RaftId, &String)| {
        let replaces = membership.replaces.get(id).cloned().unwrap_or_default();
        (*id, MemberNode { address: address.as_str().into(), replaces: Arc::new(replaces) })
    };
    let members: BTreeMap<_, _> = membership.members.iter().map(place).collect_map();
    match RaftMembership::new(membership.voters.clone(), members) {
        Ok(membership) => membership,
        Err(error) => panic!("the log holds an invalid membership: {error}"),
    }
}

pub(crate) fn to_log_id(id: EntryId) -> LogIdOf<Types> {
    LogId::new_term_index(id.term, id.raft_index)
}

pub(crate) fn from_log_id(id: LogIdOf<Types>) -> EntryId {
    EntryId::new(id.leader_id.term, id.index)
}

pub(crate) fn to_raft_vote(vote: Vote) -> VoteOf<Types> {
    VoteOf::<Types>::from_leader_id(LeaderId::new(vote.term, vote.node), vote.committed)
}

pub(crate) fn from_raft_vote(vote: &VoteOf<Types>) -> Vote {
    let leader = vote.leader_id();
    Vote { term: leader.term(), node: *leader.node_id(), committed: vote.is_committed() }
}

pub(crate) fn to_stored_membership(
    at: Option<EntryId>,
    membership: &Membership,
) -> StoredMembershipOf<Types> {
    StoredMembershipOf::<Types>::new(at.map(to_log_id), to_raft_membership(membership))
}

pub(crate) fn to_raft_meta(meta: &SnapshotMeta) -> SnapshotMetaOf<Types> {
    let at = meta.membership_at.map(|(term, raft_index)| EntryId::new(term, raft_index));
    SnapshotMetaOf::<Types> {
        last_log_id: Some(to_log_id(meta.last_entry())),
        last_membership: to_stored_membership(at, &meta.membership),
    }
}
