//! Takes committed entries from consensus, and runs jobs until all of them are applied.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::apply::{Backlog, StepEnd};
use super::{AppliedEntry, CommittedEntry, Replica};
use crate::error::Stopped;
use crate::planted::{self, Bug};
use crate::ports::runtime::trace::{self, Point};
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::snapshot_store::SnapshotFile;

/// A record that waits for its turn looks at this interval.
const TURN_INTERVAL: Duration = Duration::from_millis(50);

impl Replica {
    /// Applies entries. The first of these entries must directly follow the last applied entry. Passes each result to `tell` as soon as the
    /// entry is applied. Queries can run before all of these entries are applied. If a record cannot be applied, this waits until the
    /// members have decided about it.
    pub(crate) async fn apply(
        &self,
        entries: Vec<CommittedEntry>,
        mut tell: impl FnMut(Option<AppliedEntry>) + Send,
    ) -> Result<(), Stopped> {
        let Some(last) = entries.last().map(|committed| committed.entry.header.raft_index) else {
            return Ok(());
        };
        trace::mark(Point::Committed, last);
        let bytes = entries.iter().map(|committed| committed.entry.encoded_bytes() as u64).sum();
        let before = self.applied_index();
        let mut backlog = Backlog::new(entries);
        // A small job may run right here. One that is large, or in which the audit copies the state, needs a thread.
        let size = backlog.size(bytes, self.digests(), before);
        let mut held_lock = None;
        while !backlog.is_empty() {
            // A snapshot must not see half an entry, so the lock outlasts a job that ends within one.
            let turn = match held_lock.take() {
                Some(turn) => turn,
                None => self.whole_entries.lock().await,
            };
            // Run one job. Queries can run between two jobs.
            let changes = self.gate().changes.count();
            let reached = self.reached();
            let submitted = Instant::now();
            let job = self.run_in_transaction(size, move |machine, applying| {
                let begun = Instant::now();
                let applied = backlog.apply_some(applying, machine.as_mut());
                let took = begun.until(Instant::now());
                applying.note_receipt();
                (backlog, applied, took)
            });
            let (rest, applied, took) = self.watched(job).await?;
            backlog = rest;
            // While records wait, the turns of queries and of other groups on this thread count, too. For a last job, the wait for the
            // thread says nothing about its records.
            if backlog.end != StepEnd::Stalled {
                let took = if backlog.is_empty() { took } else { submitted.until(Instant::now()) };
                lock(&self.cost).note(self.reached().saturating_sub(reached), took);
            }
            self.follow_receipt_check();
            let is_misfit = backlog.end == StepEnd::Stalled && self.park_at_misfit();
            // A wait may last long, and a jump needs the lock to end it. So only a mere pause keeps the lock.
            held_lock = (backlog.end == StepEnd::Paused).then_some(turn);
            // Wake the readers that wait for these records, and then answer the writers.
            self.publish();
            applied.into_iter().for_each(&mut tell);
            // If a record must wait, try again when there is news about it, such as the verdict to skip it.
            if backlog.end == StepEnd::Stalled {
                self.refuse_to_wait_during_start()?;
                let awaits_repair = is_misfit || self.applying.last_contradicted().is_some();
                tokio::select! {
                    biased;
                    reason = self.stop.wait() => return Err(reason),
                    () = self.gate().changes.after(changes) => {}
                    // Without a stall, the record only waits for its turn among the groups.
                    () = runtime::sleep(TURN_INTERVAL), if !awaits_repair && self.gate().stall().is_none() => {}
                }
            }
            if planted::is(Bug::DropRestInPlace) && self.applying.placement.allows() {
                break;
            }
        }
        trace::mark(Point::Applied, last);
        let output_bytes = self.store().map_or(0, |store| store.take_output_bytes());
        self.growth.grow(self.applied_index() - before, bytes, output_bytes, last);
        Ok(())
    }

    /// Waits for a job, and interrupts each record that takes too long.
    async fn watched<T>(&self, job: impl Future<Output = Result<T, Stopped>>) -> Result<T, Stopped> {
        let mut job = pin!(job);
        loop {
            tokio::select! {
                biased;
                result = &mut job => return result,
                () = self.gate().until_overdue() => self.refuse_to_wait_during_start()?,
            }
        }
    }

    /// Fails if consensus is still starting. A node answers no calls until then, so a replica must not wait for others.
    fn refuse_to_wait_during_start(&self) -> Result<(), Stopped> {
        if !self.is_starting.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        self.applying.may_be_ahead.store(true, Ordering::SeqCst);
        Err(Stopped::Internal("a record holds up the start".to_owned()))
    }

    /// Restores a snapshot that covers the record before which the replica waits. The replica then passes over the
    /// entries in that snapshot. Returns `false` if it no longer needs the snapshot.
    pub(crate) async fn jump_to(&self, file: Arc<dyn SnapshotFile>) -> io::Result<bool> {
        let _whole = self.whole_entries.lock().await;
        // Once the replica goes on by itself, consensus may be installing a later snapshot.
        let waits = self.gate().stall().is_some() || self.misfit_ahead().is_some();
        if !waits || Some(file.meta().last_entry()) <= self.position().last {
            return Ok(false);
        }
        self.applying.may_be_ahead.store(true, Ordering::SeqCst);
        self.restore(file).await.map(|()| true)
    }

    /// Restores a snapshot for consensus, unless the replica has jumped to it or beyond it. A store has no room reserved
    /// for a second import.
    pub(crate) async fn install(&self, file: Arc<dyn SnapshotFile>) -> io::Result<()> {
        if !self.applying.may_be_ahead.load(Ordering::SeqCst) {
            return self.restore(file).await;
        }
        // After a stall during the start, consensus does not wait for the replica. So a jump may be under way.
        let _whole = self.whole_entries.lock().await;
        if Some(file.meta().last_entry()) <= self.position().last {
            return Ok(());
        }
        self.restore(file).await
    }
}
