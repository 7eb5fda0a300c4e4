//! Finds the log that members need which are away or behind, so that a short absence does not cost them a copy of a large state.
//!
//! Each replica does this, because any of them may lead when the member returns. Before a purge, it asks the other members how far they
//! have come. A silent one may need anything that is left. The answers only delay purges, so a wrong one cannot lose data.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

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
    /// The last result of [`AbsentMembers::first_needed`], with its argument and its time.
    latest: Option<(Option<u64>, u64, Instant)>,
}

impl AbsentMembers {
    pub(super) fn new(consensus: Consensus, peers: Arc<Peers>, past: Arc<LivePast>) -> Self {
        AbsentMembers { consensus, peers, past, behind: SmallMap::new(), asked: Instant::now(), latest: None }
    }

    /// Called when no log can stay for them.
    pub(super) fn forget(&mut self) {
        self.behind = SmallMap::new();
        self.latest = None;
    }

    /// The first entry before `first_kept` that a member may still need, and can get from this log.
    pub(super) async fn first_needed(&mut self, first_kept: u64) -> Option<u64> {
        match self.latest {
            Some((needed, of, at)) if of == first_kept && at.until(Instant::now()) < CHECK_INTERVAL => needed,
            _ => {
                let needed = self.ask_for_needs(first_kept).await;
                self.latest = Some((needed, first_kept, Instant::now()));
                needed
            }
        }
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

    async fn ask_for_needs(&mut self, first_kept: u64) -> Option<u64> {
        let answers = self.ask(self.consensus.membership().members.keys().copied().collect()).await;

        let earlier = std::mem::take(&mut self.behind);
        let now = Instant::now();
        let mut needs = Vec::new();
        for (id, answer) in answers {
            let before = earlier.get(&id).copied();
            let (applied, since) = before.filter(|(known, _)| answer <= *known).unwrap_or((answer, now));
            let Some(needed) = self.entry_after(applied).filter(|needed| *needed < first_kept) else {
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
