//! Purges the log as far as the [table](super::table) of holds allows. It decides again whenever the free disk space, a member or the time
//! may have changed the table, also while a snapshot is being written.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use tokio::sync::oneshot;

use super::Holds;
use super::absent::{self, AbsentMembers};
use super::table::{Decision, Schedule, Table, decide};
use crate::peers::shortage::REPORT_LIFETIME;
use crate::ports::extension::Holder;
use crate::ports::runtime::{self, lock};
use crate::ports::transport::Role;
use crate::raft::ProposeFailure;
use crate::service::panics::contain;

/// While a purge waits for a follower or for consensus, the purger decides again at this interval.
const FOLLOWER_INTERVAL: Duration = Duration::from_millis(200);

const BACKUP_ALARM: &str = "room for backups";

pub(in crate::raft::snapshots) struct Purger {
    holds: Arc<Holds>,
    /// `None` if the program has set how much log stays.
    absent: Option<AbsentMembers>,
    /// Consensus was asked to purge the entries before this one.
    first_asked: u64,
    /// Whether this node was the leader when it asked for that purge.
    has_asked_as_leader: bool,
    /// The time after which the table may have changed by itself.
    interval: Option<Duration>,
    /// Whether a snapshot is being written. If so, it has already taken or reserved its disk space.
    pub(in crate::raft::snapshots) is_snapshot_running: bool,
}

impl Purger {
    pub(in crate::raft::snapshots) fn new(holds: Arc<Holds>) -> Self {
        let history = &holds.history;
        // A retention says exactly how long records stay.
        let absent = (history.past.replica.snapshot_policy().waits_for_members && !history.keeper.retains())
            .then(|| AbsentMembers::new(holds.consensus.clone(), holds.peers.clone(), history.past.clone()));
        Purger {
            holds,
            absent,
            first_asked: 0,
            has_asked_as_leader: false,
            interval: None,
            is_snapshot_running: false,
        }
    }

    /// Returns when the table may have changed. May be cancelled at any time.
    pub(in crate::raft::snapshots) async fn until_review_is_due(&mut self) {
        let asked = self.holds.past().replica.review_due();
        let interval = self.interval.into_iter().chain(self.holds.history.keeper.next_trim()).min();
        tokio::select! {
            biased;
            () = asked.notified() => {}
            Some(()) = OptionFuture::from(interval.map(runtime::sleep)) => {}
            Some(never) = OptionFuture::from(self.absent.as_mut().map(AbsentMembers::notice_returns)) => match never {},
        }
    }

    /// Goes on purging while `work` runs.
    pub(in crate::raft::snapshots) async fn beside<T>(&mut self, work: impl Future<Output = T>) -> T {
        let (running, ended) = oneshot::channel::<()>();
        let work = async {
            let _running = running;
            work.await
        };
        let purging = async {
            let mut ended = pin!(ended);
            loop {
                tokio::select! {
                    biased;
                    _ = &mut ended => return,
                    () = self.until_review_is_due() => {}
                }
                // If consensus has stopped, the next review says so again.
                if self.review(Schedule::NotDue).await.is_err() {
                    return;
                }
            }
        };
        join(work, purging).await.0
    }

    /// Decides, and purges. Returns whether a snapshot is due. Fails if consensus has stopped.
    pub(in crate::raft::snapshots) async fn review(
        &mut self,
        schedule: Schedule,
    ) -> Result<bool, ProposeFailure> {
        let holds = self.holds.clone();
        let keeper = &holds.history.keeper;

        // Bring the facts up to date.
        keeper.estimate_ages(|| holds.consensus.clock().reading());
        keeper.join_stretches().await;
        holds.forget_filled_followers();
        if holds.room.latest().is_some() {
            holds.peers.shortages.measure().await;
        }
        self.ask_absent_members().await;

        let table = self.table(schedule);
        let decision = decide(&table, holds.space());
        holds.margin.set(decision.margin);
        let valid_for_bytes = decision.valid_for_bytes.min(keeper.bytes_until_check());
        holds.past().replica.review_after(valid_for_bytes, holds.first_stored());
        self.note_yields(&table, decision);

        // Old snapshots go before the entries that follow them.
        let staying = table.rows.iter().filter(|row| row.first >= decision.first_kept);
        keeper.keep_from(staying.filter(|row| row.holder.needs_state()).map(|row| row.first).min()).await;
        if decision.first_kept > self.first_asked.max(holds.first_stored()) {
            crate::sometimes!("the log is purged after a snapshot");
            self.has_asked_as_leader = holds.consensus.leadership().role == Role::Leader;
            holds.consensus.purge(decision.first_kept - 1).await?;
            self.first_asked = decision.first_kept;
        }
        // openraft postpones a purge while it sends those entries to a follower. So end the stream of one that has lost its hold.
        if !decision.may_purge_wait || holds.followers().iter().any(|(first, _)| *first < decision.first_kept)
        {
            holds.consensus.followers.stop_sending_up_to(decision.first_kept.saturating_sub(1));
        }

        let is_held_by = |holder| {
            let is_oldest = |row: &&super::Row| row.first == decision.first_kept;
            let mut oldest = table.rows.iter().chain([&table.tail]).filter(is_oldest);
            oldest.clone().any(|row| row.holder == holder) && oldest.all(|row| row.holder.is_member())
        };
        self.interval = if is_held_by(Holder::SlowMember) || holds.first_stored() < self.first_asked {
            Some(FOLLOWER_INTERVAL)
        } else {
            is_held_by(Holder::AbsentMember).then_some(absent::CHECK_INTERVAL)
        };
        // This comes after the interval is set. So a purge has either happened, or another review follows.
        holds.past().replica.note_purge();
        Ok(decision.is_snapshot_due || self.needs_snapshot_to_purge())
    }

    /// A leader may step down while openraft postpones its purge. openraft then tries again only after the next snapshot, and ignores a
    /// repeated request. A node with a full disk cannot wait for that snapshot, because the full disk may be why no commands come.
    fn needs_snapshot_to_purge(&self) -> bool {
        let holds = &self.holds;
        self.has_asked_as_leader
            && holds.first_stored() < self.first_asked
            && holds.consensus.leadership().role != Role::Leader
            && holds.space().spare < 0
            && holds.first_unapplied() > holds.first_uncovered()
    }

    fn table(&self, schedule: Schedule) -> Table {
        let table = self.holds.table(schedule);
        if self.is_snapshot_running { Table { snapshot_bytes: 0, ..table } } else { table }
    }

    /// Asks the other members how far they have come, if only they could prevent the next purge.
    async fn ask_absent_members(&mut self) {
        if self.absent.is_none() {
            return;
        }
        let mut table = self.table(Schedule::NotDue);
        table.rows.retain(|row| !row.holder.is_member());
        let Purger { holds, absent: Some(absent), .. } = self else { return };
        let Decision { first_kept, spare, .. } = decide(&table, holds.space());
        let needed = if first_kept <= self.first_asked.max(holds.first_stored()) {
            None
        } else if spare == 0 || holds.bytes_allowed_for_absent(first_kept) <= holds.size_from(first_kept) {
            absent.forget();
            None
        } else {
            absent.first_needed(first_kept).await
        };
        crate::sometimes!(needed.is_some(), "a replica keeps its log for a member that is away");
        *lock(&holds.first_for_absent) = needed;
    }

    /// Tells the operator of a backup that loses its hold. A member that loses its own just gets a snapshot.
    fn note_yields(&self, table: &Table, decision: Decision) {
        for row in &table.rows {
            let yields = row.first < decision.first_kept;
            crate::sometimes!(
                yields && row.holder.is_member(),
                "the hold of a member yields to a lack of room"
            );
            crate::sometimes!(
                !yields && row.holder == Holder::SlowMember && row.first < table.tail.first,
                "the log is kept for a follower that is catching up"
            );
            if yields && row.holder == Holder::Backup {
                let text = "a backup or an archive has fallen behind, and the disk has no room to keep the log for it: check `lovebird export`";
                let telemetry = self.holds.past().replica.telemetry();
                // The program's `tracing` subscriber may panic. The monitor reports that.
                let _ = contain(|| telemetry.raise_alarm(BACKUP_ALARM, text.to_owned(), REPORT_LIFETIME));
            }
        }
    }
}
