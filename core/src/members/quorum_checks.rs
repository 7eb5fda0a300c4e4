//! Refuses changes after which no majority could be reached, or no majority would have a store.
//!
//! A member may still answer on an old stream although its address is wrong by now. So these checks make a new call to each voter.

use std::collections::BTreeSet;
use std::time::Duration;

use super::changer::Changer;
use super::goal::Goal;
use crate::format::identity::{Membership, NodeId, RaftId};
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{TransportError, calls};

/// Pause before the voters are checked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Changer {
    /// Refuses the new voters if no majority of them answers. The learners in `ready` have just caught up.
    pub(super) async fn check_quorum_is_reachable(
        &self,
        now: &Membership,
        goal: &Goal,
        ready: &BTreeSet<RaftId>,
    ) -> Result<(), Refusal> {
        if now.voters.last() == Some(&goal.voters) {
            return Ok(());
        }
        // A node that is not a member yet counts as present. It must catch up before it becomes a voter, and an absent node cannot catch
        // up.
        let members = || goal.voters.iter().copied().filter(|id| now.members.contains_key(id));
        let begun = Instant::now();
        loop {
            let (following, silent): (Vec<_>, Vec<_>) = members().partition(|id| self.follows(*id));
            // A learner is asked after it has caught up.
            let asked: Vec<_> =
                following.into_iter().filter(|id| now.is_voter(*id) || ready.contains(id)).collect();
            let mut absent: Vec<NodeId> =
                self.not_answering(&asked, now).await.iter().chain(&silent).map(|id| id.node).collect();
            absent.sort_unstable();
            let answering: Vec<_> = asked.into_iter().filter(|id| !absent.contains(&id.node)).collect();
            let storeless = self.awaiting_stores(&answering, now, goal).await;
            let too_many = goal.voters.len().div_ceil(2);
            if absent.len() + storeless.len() < too_many {
                return Ok(());
            }
            // A new leader has not heard from the other members yet. So the leader waits a while before it refuses the change.
            if begun.until(Instant::now()) > self.election() * 2 {
                crate::sometimes!("a change that would leave no majority is refused");
                let voters: Vec<u64> = goal.voters.iter().map(|id| id.node).collect();
                if absent.len() < too_many {
                    return Err(Refusal::temporary(format!(
                        "the new voters would be {voters:?}, but the nodes {storeless:?} wait for a new store: too few copies \
                         of the state would remain. Wait until these nodes have their stores, or replace them first"
                    )));
                }
                return Err(Refusal::temporary(format!(
                    "the new voters would be {voters:?}, but the nodes {absent:?} do not answer: the cluster would stop. \
                     Start these nodes, or remove or replace one of them first"
                )));
            }
            runtime::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Refuses to move a member to an address at which it does not answer, unless the cluster works without this member.
    pub(super) async fn check_move(
        &self,
        moved: RaftId,
        address: &str,
        now: &Membership,
    ) -> Result<(), Refusal> {
        let others: Vec<RaftId> =
            now.members.keys().copied().filter(|id| now.is_voter(*id) && *id != moved).collect();
        let answering = others.len() - self.not_answering(&others, now).await.len();
        let reason = match now.is_voter(moved) {
            _ if moved == self.peers.local() => "it is the leader: start it there first",
            true if 2 * answering <= others.len() + 1 => "the majority needs it: start it there first",
            _ => return Ok(()),
        };
        if self.peers.answers_at(moved, address, self.election * 2).await {
            return Ok(());
        }
        Err(Refusal::permanent(format!("node {} does not answer at {address}, and {reason}", moved.node)))
    }

    /// Whether a member has answered this leader's appends lately.
    fn follows(&self, id: RaftId) -> bool {
        let silence = self.consensus.replication(id).and_then(|replication| replication.silent_ms);
        id == self.peers.local() || silence.is_some_and(|ms| Duration::from_millis(ms) < self.election() * 2)
    }

    /// Those of `members` that wait for a store, if a voter leaves. They may have [deleted](crate::repair::room) their own,
    /// and counted on that voter's.
    async fn awaiting_stores(&self, members: &[RaftId], now: &Membership, goal: &Goal) -> Vec<NodeId> {
        let all_stay = now.voters.iter().all(|voters| voters.is_subset(&goal.voters));
        let Some(store) = self.replica.store().filter(|_| !all_stay) else { return Vec::new() };
        let asked = members.iter().copied().map(|id| async move {
            if id == self.peers.local() {
                return store.is_paused().then_some(id.node);
            }
            let endpoint = self.peers.endpoint_of(id, now);
            let asking = calls::awaits_store(&*endpoint, self.peers.route(id));
            match self.peers.in_time(id, self.election * 2, asking).await {
                // Release 0.2.4 refuses the call, and never deletes a store.
                Ok(Ok(false) | Err(TransportError::Refused(_))) => None,
                _ => Some(id.node),
            }
        });
        let asked: Vec<_> = asked.collect();
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn not_answering(&self, members: &[RaftId], now: &Membership) -> Vec<RaftId> {
        self.peers.update_addresses(now);
        let others = members.iter().copied().filter(|id| *id != self.peers.local());
        let calls = others.map(|id| async move {
            self.peers.greet(id, now, self.election * 2).await.is_none().then_some(id)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }
}
