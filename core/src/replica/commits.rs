//! Commits and syncs a replica's store.
//!
//! The log is the store's write-ahead log, so a reply need not wait for a commit. A store commits:
//!
//! | when | where |
//! |---|---|
//! | its transaction is large, has rolled back, or has little room | [`Machine::postpone_commit`] |
//! | a query or a copy needs its records | [`Replica::commit_store`] |
//! | any job runs that applies no records, such as that of a snapshot | [`Replica::run`] |
//! | a version begins, a record must wait, or the audit reads the state | [`super::apply`] |
//! | its sync is due | [`Replica::keep_syncing`] |
//! | it has the outputs of purged records | [`Replica::remove_purged_outputs`] |
//! | the replica ends | [`AppliedState::commit_at_end`] |

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::interpreter::{Fault, Interpreter};
use super::{AppliedState, JobSize, Position, Replica, lock, or_halt};
use crate::error::Stopped;
use crate::monitoring::metrics;
use crate::ports::runtime::{self, Instant};
use crate::service::machine::Machine;
use crate::service::on_disk::live::LiveStore;
use crate::service::panics::contain;

/// A store is committed and synced this long after a change. A restart applies again what was not synced.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// The same during an export. Its view keeps the store from reusing pages, so far more of them wait for each sync.
const SYNC_DELAY_IN_EXPORT: Duration = Duration::from_millis(100);

/// A simulated disk takes no time. But on a real one, commits come between the steps of a sync.
const SIMULATED_STEP_TIME: Duration = Duration::from_millis(150);

/// Whether a slow command holds up the store's regular commit.
pub(super) fn is_commit_overdue(store: &LiveStore) -> bool {
    store.postponed.since().is_some_and(|since| since.until(Instant::now()) > 2 * SYNC_DELAY)
}

impl AppliedState {
    pub(super) fn commit_postponed(&self, machine: &mut dyn Machine) -> Result<(), Fault> {
        if machine.store().and_then(|store| store.postponed.since()).is_none() {
            return Ok(());
        }
        let Position { numbering, version_entry, .. } = *lock(&self.position);
        Interpreter::after(numbering, version_entry).commit(machine)
    }

    /// Leaves all records in the store that the replica has shown, even if the next one has stopped it.
    /// The log has them, too, so a failure loses nothing.
    pub(super) fn commit_at_end(&self, machine: &mut dyn Machine) {
        drop(contain(|| {
            machine.roll_back(self.reached());
            self.commit_postponed(machine)
        }));
    }
}

impl Replica {
    /// Waits until the views of a store have the applied records up to `index`.
    pub(crate) async fn commit_store(&self, index: u64) -> Result<(), Stopped> {
        let Some(store) = self.store() else { return Ok(()) };
        let is_needed = || store.postponed.since().is_some() && store.head().last.index < index;
        if !is_needed() {
            return Ok(());
        }
        // The job holds the lock, so that jobs do not pile up behind a slow command.
        let turn = self.committing.clone().lock_owned().await;
        if is_needed() { self.run(JobSize::Large, move |_, _| drop(turn)).await } else { Ok(()) }
    }

    /// Called after a purge. The commit of the next command would remove the outputs, too. But they may have filled the disk, and
    /// the node then refuses that command.
    pub(crate) fn note_purge(&self) {
        if let Some(store) = self.store().filter(|store| store.has_purged_outputs()) {
            store.changed.notify_one();
        }
    }

    async fn remove_purged_outputs(&self) -> Result<(), Stopped> {
        self.run(JobSize::Large, |machine, applying| {
            let Position { numbering, version_entry, .. } = *lock(&applying.position);
            or_halt(Interpreter::after(numbering, version_entry).remove_purged_outputs(machine.as_mut()));
        })
        .await
    }

    /// Commits, syncs and measures the store after its changes, until that stops the replica.
    pub(crate) async fn keep_syncing(self: Arc<Self>, store: Arc<LiveStore>) {
        let size = StoreSize(&self, &store);
        loop {
            let measured = store.clone();
            if let (Ok(bytes), Ok(unused)) =
                runtime::blocking(move || (measured.bytes(), measured.unused_bytes())).await
            {
                size.set(bytes, unused);
            }
            store.changed.notified().await;
            runtime::sleep(if store.is_exporting() { SYNC_DELAY_IN_EXPORT } else { SYNC_DELAY }).await;
            drop(self.commit_store(u64::MAX).await);
            if store.has_purged_outputs() {
                drop(self.remove_purged_outputs().await);
            }
            // A sync may wait for a transaction that has begun since. So the commits go on meanwhile.
            let mut syncing = pin!(sync_in_steps(&store));
            let result = loop {
                match runtime::timeout(SYNC_DELAY, &mut syncing).await {
                    Ok(result) => break result,
                    Err(_) => drop(self.commit_store(u64::MAX).await),
                }
            };
            if result.is_err() && self.has_stopped() {
                return;
            }
        }
    }
}

async fn sync_in_steps(store: &Arc<LiveStore>) -> io::Result<()> {
    for number in 0.. {
        let synced = store.clone();
        if !runtime::blocking(move || synced.sync_step(number)).await? {
            break;
        }
        if cfg!(madsim) {
            runtime::sleep(SIMULATED_STEP_TIME).await;
        }
    }
    Ok(())
}

/// A group's part in the size of all stores of its node.
struct StoreSize<'a>(&'a Replica, &'a LiveStore);

impl StoreSize<'_> {
    fn set(&self, bytes: u64, unused_bytes: u64) {
        self.1.setting().room.set_reusable_bytes(self.0.group, unused_bytes);
        let before = self.0.telemetry().store_bytes.swap(bytes, Ordering::Relaxed);
        self.0.telemetry().labels.gauge(metrics::STORE_BYTES).increment(bytes as f64 - before as f64);
    }
}

impl Drop for StoreSize<'_> {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}
