//! Keeps the log for members that are away or behind, so that a short absence does not cost them a copy of a large state.
//!
//! Each replica does this, because any of them may lead when the member returns. Before a purge, it asks the other members how far they
//! have come. A silent one may need anything that is left. The answers only delay purges, so a wrong one cannot lose data.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use super::room::LogRoom;
use crate::collections::SmallMap;
use crate::format::identity::RaftId;
use crate::history::LivePast;
use crate::peers::Peers;
use crate::ports::runtime::{self, Instant, join_all};
use crate::raft::Consensus;

/// The log stays for this long for a member that makes no progress.
const ABSENCE_MAX: Duration = Duration::from_secs(600);

/// While a purge is delayed, the members are asked at this interval.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A member that was behind is asked at this interval whether it has caught up, even if no purge waits for it any more.
const RETURN_INTERVAL: Duration = Duration::from_secs(10);

/// A member that takes longer to answer counts as silent.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct AbsentMembers {
    consensus: Consensus,
    peers: Arc<Peers>,
    past: Arc<LivePast>,
    /// For each member that has delayed the last purge: its last applied record, if it has told that, and since when it has been there.
    behind: SmallMap<RaftId, (Option<u64>, Instant)>,
    /// When the members were last asked.
    asked: Instant,
}

impl AbsentMembers {
    pub(super) fn new(consensus: Consensus, peers: Arc<Peers>, past: Arc<LivePast>) -> Self {
        AbsentMembers { consensus, peers, past, behind: SmallMap::new(), asked: Instant::now() }
    }

    /// Returns the last entry that may be purged, if only the other members could need those up to `outdated`.
    pub(super) async fn purge_point(
        &mut self,
        outdated: u64,
        room: &LogRoom,
        spare_bytes: u64,
    ) -> Option<u64> {
        // Beyond the size of the state, a snapshot is cheaper. The budget and the disk limit only what is kept in addition.
        let kept_bytes = self.past.log.bytes_from(outdated + 1);
        let bytes_max =
            self.past.state_bytes().min(kept_bytes.saturating_add(room.bytes_for_absent().min(spare_bytes)));
        if bytes_max <= kept_bytes {
            self.behind = SmallMap::new();
            return Some(outdated);
        }

        let Some(needed) = self.first_needed(outdated).await else { return Some(outdated) };
        crate::sometimes!("a replica keeps its log for a member that is away");
        let fits = self.past.log.bytes_from(needed) <= bytes_max;
        if fits { needed.checked_sub(1) } else { room.last_before(bytes_max).min(Some(outdated)) }
    }

    /// Forgets each member that has caught up, so that its next absence counts as a new one. The next purge may come too late to see
    /// that. Never returns, and may be cancelled at any time.
    pub(super) async fn notice_returns(&mut self) -> Infallible {
        while !self.behind.is_empty() {
            runtime::sleep(Instant::now().until(self.asked + RETURN_INTERVAL)).await;
            let covered = Some(self.past.replica.snapshot_index());
            let answers = self.ask(self.behind.keys().copied().collect()).await;
            self.behind
                .retain(|id, _| answers.iter().any(|(asked, applied)| asked == id && *applied < covered));
        }
        std::future::pending().await
    }

    /// Asks those of `ids` that are other members for their last applied record.
    async fn ask(&mut self, mut ids: Vec<RaftId>) -> Vec<(RaftId, Option<u64>)> {
        self.asked = Instant::now();
        let membership = &self.consensus.membership();
        let peers = &self.peers;
        ids.retain(|id| *id != peers.local() && membership.members.contains_key(id));
        let asked = ids.into_iter().map(|id| async move {
            (id, peers.status(id, membership, REPLY_TIMEOUT).await.map(|status| status.applied))
        });
        let asked: Vec<_> = asked.collect();
        join_all(asked).await
    }

    /// The first entry up to `outdated` that a member may still need, and can get from this log.
    async fn first_needed(&mut self, outdated: u64) -> Option<u64> {
        let answers = self.ask(self.consensus.membership().members.keys().copied().collect()).await;

        let earlier = std::mem::take(&mut self.behind);
        let now = Instant::now();
        let mut needs = Vec::new();
        for (id, answer) in answers {
            let before = earlier.get(&id).copied();
            let (applied, since) = before.filter(|(known, _)| answer <= *known).unwrap_or((answer, now));
            let Some(needed) = self.entry_after(applied).filter(|needed| *needed <= outdated) else {
                // A member that stays silent must not start anew once its records are gone.
                if answer.is_none() {
                    self.behind.insert(id, (applied, since));
                }
                continue;
            };
            self.behind.insert(id, (applied, since));
            needs.extend((since.until(now) < ABSENCE_MAX).then_some(needed));
        }
        needs.into_iter().min()
    }

    /// The first entry that a member may lack. `None` if it has all records, or needs a snapshot in any case.
    fn entry_after(&self, applied: Option<u64>) -> Option<u64> {
        let log = &self.past.log;
        let first = log.state().purged.map_or(0, |last| last.raft_index + 1);
        let Some(applied) = applied else { return Some(first) };
        // Entries without records may lie before its next record.
        log.find(applied.saturating_add(1)).map(|_| log.find(applied).unwrap_or(first))
    }
}
