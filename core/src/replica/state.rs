//! Writes a replica's state to a snapshot file, and restores it from one.

use std::io::{self, Read};
use std::sync::Arc;

use super::interpreter::{Interpreter, check_versions};
use super::pace::Paced;
use super::snapshot_policy::Amount;
use super::{AppliedState, JobSize, Position, Replica, halt, lock, or_halt};
use crate::error::Stopped;
use crate::format::codec::UnfitState;
use crate::format::entry::EntryId;
use crate::format::skip::{Verdicts, seal, unseal};
use crate::monitoring::StateCopy;
use crate::planted::{self, Bug};
use crate::ports::runtime::{Instant, Worker};
use crate::ports::snapshot_store::{
    SnapshotFile, SnapshotMeta, SnapshotStore, read_sessions, read_sessions_without_keys, write_sessions,
};
use crate::service::machine::{Capture, Machine, StateCheck};
use crate::service::on_disk::{Contents, contents_of};
use crate::service::panics::contain;
use crate::session::SessionTable;

/// The state, the sessions and the position, captured for a snapshot.
pub(crate) struct CapturedState {
    pub(crate) meta: SnapshotMeta,
    pub(crate) sessions: SessionTable,
    pub(super) state: Capture,
    check: StateCheck,
    /// The number of records and bytes that were applied when the state was captured.
    pub(crate) applied: Amount,
}

impl CapturedState {
    /// Writes the snapshot to a file. Writing a large state may take long. `reached` returns the replica's last applied log index.
    pub(crate) fn write(
        mut self,
        snapshots: &dyn SnapshotStore,
        reached: &dyn Fn() -> u64,
    ) -> io::Result<Arc<dyn SnapshotFile>> {
        let sessions = match planted::is(Bug::SnapshotWithoutSessions) {
            true => SessionTable::default(),
            false => self.sessions.only_for_writing(),
        };
        // The file begins with the length of the sessions. They may be large, so they are encoded twice, and
        // never held as bytes.
        self.meta.sessions_bytes =
            write_sessions(&self.meta, &sessions, &mut Paced::new(io::sink(), reached))?;
        let mut writer = snapshots.create(&self.meta)?;
        write_sessions(&self.meta, &sessions, &mut Paced::new(&mut writer, reached))?;
        drop(sessions);
        let fingerprint = (self.state)(&mut Paced::new(&mut writer, reached))?;
        if check(self.check, &self.meta, Paced::new(writer.read_back()?, reached), "it has just written")?
            != fingerprint
        {
            return Err(io::Error::other(
                "the state has other enum variants after it is read back: put variants with `#[serde(skip)]` last",
            ));
        }
        writer.finish()
    }
}

/// Checks that the written state can be read back. The snapshot may replace the log only after this check.
///
/// Some types can be written, but not read back. For some types, this happens only with certain values. If the written state cannot be
/// read, the log is the only usable copy of the state. The user's `read` must not run at the same time as `write`, because both may take
/// the same lock.
fn check(read: StateCheck, meta: &SnapshotMeta, mut written: impl Read, writer: &str) -> io::Result<u64> {
    io::copy(&mut written.by_ref().take(meta.sessions_bytes), &mut io::sink())?;
    let outcome = contain(|| read(meta.service_version(), &mut written))
        .unwrap_or_else(|panic| Err(io::Error::other(panic)));
    outcome.map_err(|error| {
        UnfitState::reword(
            &error,
            format!("the state machine cannot read the snapshot that {writer}: {error}"),
        )
    })
}

impl Replica {
    /// Captures the state and the sessions for a snapshot.
    ///
    /// # Errors
    /// Fails if nothing was applied yet, if the user's code panics, or if the replica is [parked](super::parking) or has ended.
    pub(crate) async fn capture(&self) -> io::Result<CapturedState> {
        self.capture_with(false).await
    }

    /// `image` says that a state on disk is copied, and not only synced.
    pub(super) async fn capture_with(&self, image: bool) -> io::Result<CapturedState> {
        let (cluster, group) = (self.cluster, self.group);
        let _whole = self.whole_entries.lock().await;
        if let Some(reason) = self.stop.parking() {
            return Err(io::Error::other(reason.summary()));
        }
        let applied = self.growth.applied();
        let captured = self.run(JobSize::Large, move |machine, applying| {
            let position = lock(&applying.position).clone();
            let Some(last) = position.last else {
                return Err(io::Error::other("nothing has been applied yet that a snapshot could hold"));
            };
            if applying.reached() != position.numbering.last_index {
                return Err(io::Error::other("the replica has stopped or parked in the middle of an entry"));
            }
            let began = Instant::now();
            let (index, version) = (position.numbering.last_index, position.version_entry.versions.service);
            let state: Capture = match machine.store() {
                Some(store) if image => {
                    let view = store.view_at(index, version)?;
                    Box::new(move |out| view.write_image(index, out).map(|()| 0))
                }
                Some(store) => store.checkpoint(index),
                None => machine.capture(version).map_err(|panic| {
                    io::Error::other(format!("the state machine panicked in `snapshot`: {panic}"))
                })?,
            };
            let mut meta = SnapshotMeta {
                cluster,
                group,
                last: (last.term, last.raft_index),
                numbering: position.numbering,
                membership_at: position.membership_at.map(|id| (id.term, id.raft_index)),
                membership: position.membership,
                sessions_bytes: 0,
                version_entry: position.version_entry,
            };
            if planted::is(Bug::SnapshotWithoutVersion) {
                meta.version_entry.versions.service = 1;
            }
            applying.digests.iter().for_each(|digests| digests.anchor(meta.numbering.last_index));
            let mut sessions = lock(&applying.sessions).clone();
            let verdicts = applying.gate.shared_verdicts();
            if !verdicts.is_empty() {
                sessions.skips = seal(&verdicts);
            }
            applying.telemetry.state_copied(StateCopy::Snapshot, began.until(Instant::now()));
            Ok(CapturedState { meta, sessions, state, check: machine.state_check(), applied })
        });
        captured.await.map_err(io::Error::other)?
    }

    /// Checks that this build can read a snapshot that another node has written. That node may run another build. Commands continue
    /// meanwhile. Returns the skips that its state reflects.
    pub(crate) async fn check_readable(
        self: &Arc<Self>,
        file: Arc<dyn SnapshotFile>,
    ) -> io::Result<Verdicts> {
        let (read, replica) = (self.state_check, Arc::downgrade(self));
        let reading = move || {
            let reached = || replica.upgrade().map_or(0, |replica| replica.reached());
            let skips =
                read_sessions_without_keys(file.meta(), &mut Paced::new(file.open()?, &reached))?.skips;
            check(read, file.meta(), Paced::new(file.open()?, &reached), "another node has written")?;
            verdicts_in(&skips)
        };
        // Reading a deeply nested state needs the large stack of a worker thread.
        let (done, checked) = tokio::sync::oneshot::channel();
        let reader = Worker::try_start("lovebird-snapshot")?;
        reader.submit(move || drop(done.send(reading())));
        checked.await.map_err(io::Error::other)?
    }

    /// Replaces the replica's state, sessions and position with those of a snapshot.
    pub(crate) async fn restore(&self, file: Arc<dyn SnapshotFile>) -> io::Result<()> {
        let bytes = file.id().length;
        // The replica's own snapshot, which each start restores, ends before the contradicted records.
        let covers = |last: u64| last <= file.meta().numbering.last_index;
        let has_diverged =
            self.stop.misfit().is_some() || self.applying.last_contradicted().is_some_and(covers);
        let restoring = self.run(JobSize::Large, move |machine, applying| {
            let index = applying.restore(machine.as_mut(), &*file)?;
            applying.digests.iter().filter(|_| has_diverged).for_each(|digests| digests.disown(index));
            io::Result::Ok(index)
        });
        let index = restoring.await.map_err(io::Error::other)??;
        self.snapshot_taken(index, self.growth.applied());
        if has_diverged {
            self.release()
        } else {
            self.follow_receipt_check()
        }
        self.publish();
        self.telemetry().snapshot_restored(index, bytes);
        Ok(())
    }
}

impl AppliedState {
    /// Returns the log index of the snapshot.
    pub(super) fn restore(&self, machine: &mut dyn Machine, file: &dyn SnapshotFile) -> io::Result<u64> {
        let meta = file.meta().clone();
        or_halt(check_versions(meta.version_entry.versions, machine));
        let mut input = file.open()?;
        let mut sessions = read_sessions(&meta, &mut *input)?;
        sessions.reach(meta.numbering.last_index, meta.numbering.time);
        let verdicts = verdicts_in(&sessions.skips)?;
        match contain(|| machine.restore(meta.service_version(), &mut *input)) {
            Ok(Err(_)) if machine.store().is_none() && !matches!(contents_of(file)?, Contents::State) => {
                return Err(io::Error::other(
                    "it belongs to a service with its state on disk: start the right program",
                ));
            }
            Ok(restored) => restored?,
            Err(panic) => {
                let panic = format!("while it restored the snapshot up to this index: {panic}");
                halt(Stopped::StateMachine { index: meta.numbering.last_index, panic })
            }
        }
        machine.store().map(|store| store.drop_image(file)).transpose()?;
        self.update_next_wake(&Interpreter::after(meta.numbering, meta.version_entry), machine);
        self.gate.restored(meta.numbering.last_index, verdicts)?;
        *lock(&self.begun) = None;
        let last = meta.last_entry();
        *lock(&self.drain) = sessions.sessions().drain;
        *lock(&self.sessions) = sessions;
        *lock(&self.position) = Position {
            last: Some(last),
            numbering: meta.numbering,
            membership: meta.membership,
            membership_at: meta.membership_at.map(|(term, raft_index)| EntryId::new(term, raft_index)),
            version_entry: meta.version_entry,
        };
        self.reach(meta.numbering.last_index, meta.numbering.time);
        self.digests.iter().for_each(|digests| digests.restart_at(meta.numbering.last_index));
        Ok(meta.numbering.last_index)
    }
}

pub(super) fn verdicts_in(sealed: &[u8]) -> io::Result<Verdicts> {
    if sealed.is_empty() { Ok(Verdicts::new()) } else { unseal(sealed) }
}
