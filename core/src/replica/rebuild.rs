//! Computes a replica's state again, without changing its position.

use std::io;
use std::sync::Arc;

use super::apply::{Backlog, StepEnd};
use super::{AppliedState, CommittedEntry, JobSize, Replica, halt, lock, or_halt_on_disk};
use crate::error::Stopped;
use crate::ports::log_store::LogStore;
use crate::ports::snapshot_store::SnapshotFile;
use crate::replica::interpreter::Interpreter;
use crate::service::machine::Machine;

/// Number of bytes of entries that are read at a time.
const READ_BYTES: usize = 4 << 20;

impl Replica {
    /// Runs a job between two entries. The job must leave the state as it was.
    pub(crate) async fn between_entries<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut dyn Machine, u32) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let _whole = self.whole_entries.lock().await;
        self.run(JobSize::Large, |machine, applying| job(machine.as_mut(), applying.context().version()))
            .await
    }

    /// Restores a snapshot whose entries this replica has applied, and applies the later entries again. All of that is one job, so nobody
    /// sees the older states.
    pub(crate) async fn rebuild(
        &self,
        file: Arc<dyn SnapshotFile>,
        log: Arc<dyn LogStore>,
    ) -> Result<(), Stopped> {
        let _whole = self.whole_entries.lock().await;
        self.run(JobSize::Large, move |machine, live| {
            // A leader's snapshot has replaced the state meanwhile.
            if log.state().purged > Some(file.meta().last_entry()) {
                return;
            }
            machine.store().inspect(|store| store.doubt());
            let position = lock(&live.position).clone();
            let mut scratch = AppliedState::new(live.origin, live.telemetry.clone(), live.supported);
            scratch.gate = Arc::new(live.gate.for_replay());
            let end = position.last.map_or(0, |last| last.raft_index + 1);
            if let Err(error) = scratch.catch_up(machine.as_mut(), Some(&*file), &*log, end) {
                halt(Stopped::Storage(error.to_string()));
            }
            *lock(&live.misfit) = lock(&scratch.misfit).take();
            // A parked replica begins its entry again.
            *lock(&live.begun) = None;
            or_halt_on_disk(
                live.gate.restored(position.numbering.last_index, scratch.gate.shared_verdicts()),
            );
            live.reach(position.numbering.last_index, position.numbering.time);
            std::mem::swap(&mut *lock(&live.sessions), &mut *lock(&scratch.sessions));
            live.update_next_wake(
                &Interpreter::after(position.numbering, position.version_entry),
                machine.as_ref(),
            );
            live.tap.clear();
            live.digests.iter().for_each(|digests| digests.disown(position.numbering.last_index));
        })
        .await?;
        // The snapshot may lack the same part of the state as the one that it has replaced.
        if !self.park_at_misfit() {
            self.release();
        }
        Ok(())
    }
}

impl AppliedState {
    /// Restores `file`, and applies the entries before the raft index `end`. Without a file, begins at the log's first entry. A state in
    /// memory ends early at a record that does not fit, and so does a dry run.
    pub(super) fn catch_up(
        &self,
        machine: &mut dyn Machine,
        file: Option<&dyn SnapshotFile>,
        log: &dyn LogStore,
        end: u64,
    ) -> io::Result<()> {
        let mut next = 0;
        if let Some(file) = file {
            self.restore(machine, file)?;
            next = file.meta().last_entry().raft_index + 1;
        }
        while next < end {
            let entries = log.read(next..end, READ_BYTES)?;
            if entries.first().is_none_or(|first| first.header.raft_index != next) {
                return Err(io::Error::other("the log was purged during a repair"));
            }
            next += entries.len() as u64;
            let mut backlog = Backlog::new(
                entries.into_iter().map(|entry| CommittedEntry { entry, is_awaited: false }).collect(),
            );
            while !backlog.is_empty() {
                backlog.apply_some(self, machine);
                if backlog.end == StepEnd::Stalled {
                    return match lock(&self.misfit).clone() {
                        // A store must not stay behind the replica's position.
                        Some(reason) if machine.store().is_some() => halt(reason),
                        Some(_) => Ok(()),
                        None => Err(io::Error::other("the new store is damaged, too")),
                    };
                }
            }
        }
        Ok(())
    }
}
