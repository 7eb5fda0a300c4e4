//! Writes a membership without a leader: the first entry of a new group where [`Consensus::initialize`] cannot, and the entry with which a
//! group continues after it has lost its majority.

use std::collections::BTreeSet;
use std::io;

use openraft::entry::RaftPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::oneshot;

use super::Consensus;
use super::types::{Draft, LogEntry, to_log_id, to_raft_membership, to_raft_vote};
use crate::collections::CollectMap;
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::{GroupId, Membership, RaftId};
use crate::ports::log_store::{LogStore, Vote};

/// The entry that [`Consensus::initialize`] would write for these voters.
fn first_entry(voters: BTreeSet<RaftId>) -> Entry {
    let members = voters.iter().map(|id| (*id, String::new())).collect_map();
    let membership = Membership { voters: vec![voters], members, ..Membership::default() };
    Draft::blank().with_membership(to_raft_membership(&membership)).0
}

/// Writes the first entry, and waits until it is durable. Does nothing if the log has an entry or a vote. Call this before consensus
/// starts.
pub(crate) async fn write_first_entry(
    log: &dyn LogStore,
    group: GroupId,
    voters: BTreeSet<RaftId>,
) -> io::Result<()> {
    let state = log.state();
    if state.last.is_some() || state.vote.is_some() {
        return Ok(());
    }
    let mut entry = first_entry(voters);
    entry.header.group = group;
    let (done, durable) = oneshot::channel();
    // An error means that the node has ended, and no longer waits.
    log.append(vec![entry], Box::new(move |result| _ = done.send(result)))?;
    durable.await.map_err(io::Error::other)?
}

impl Consensus {
    /// Makes this replica the only member of its group. **The other voters must be gone, or have no later entry.** `gone` is one of them,
    /// and `term` is later than all terms that the group has had.
    ///
    /// The replica takes the new membership as if `gone` had sent it in that term, and then elects itself in the next one.
    pub(crate) async fn continue_alone(
        &self,
        own: RaftId,
        gone: RaftId,
        term: u64,
        log: &dyn LogStore,
    ) -> Result<(), String> {
        let append = async |previous: Option<EntryId>, entries| {
            let vote = to_raft_vote(Vote { term, node: gone, committed: true });
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: previous.map(to_log_id),
                entries,
                leader_commit: None,
            };
            match self.raft().append_entries(request).await.map_err(|_| super::STOPPED)?.is_ok() {
                true => Ok(()),
                false => Err("the replica has voted in a later term".to_owned()),
            }
        };
        // After this vote, the log no longer changes.
        append(None, Vec::new()).await?;
        let (last, mut entry) = (log.state().last.ok_or("the replica is empty")?, first_entry([own].into()));
        (entry.header.term, entry.header.raft_index) = (term, last.raft_index + 1);
        append(Some(last), vec![LogEntry::new(entry)]).await?;
        self.wake();
        Ok(())
    }

    /// Writes the first entry although this replica has cast `vote`. **No member may have an entry**, so the candidate must be gone.
    ///
    /// The replica takes the entry as if that candidate had sent it in the next term. Nobody can win this term: only this replica can stand
    /// for election, and it does so in a later term.
    pub(crate) async fn initialize_after(&self, vote: Vote, voters: BTreeSet<RaftId>) -> Result<(), String> {
        crate::sometimes!("a group is founded again after its first candidate has lost its disk");
        let request = AppendEntriesRequest {
            vote: to_raft_vote(Vote { term: vote.term + 1, committed: true, ..vote }),
            prev_log_id: None,
            entries: vec![LogEntry::new(first_entry(voters))],
            leader_commit: None,
        };
        match self.raft().append_entries(request).await.map_err(|error| error.to_string())?.is_ok() {
            true => Ok(()),
            false => Err("the replica has voted in a later term".to_owned()),
        }
    }
}
