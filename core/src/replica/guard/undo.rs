//! Parks a replica, and removes the traces of the failed record from its state.
//!
//! A store rolls its transaction back. A state in memory is loaded from a snapshot again. In both cases, the earlier
//! records are then applied once more. Only the service sees that: the sessions, the replies and the events are sound.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

use bytes::BytesMut;

use crate::error::Stopped;
use crate::format::entry::{Entry, EntryKind};
use crate::format::fence::FenceState;
use crate::format::identity::Membership;
use crate::format::skip::{KeptRecord, RecordId, Verdicts};
use crate::format::versions::VersionEntry;
use crate::monitoring::journal::Severity;
use crate::ports::log_store::LogStore;
use crate::ports::past::Base;
use crate::ports::runtime::lock;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotStore};
use crate::replica::interpreter::{Fault, Interpreter};
use crate::replica::{AppliedState, halt, or_halt, or_halt_on_disk};
use crate::service::Erased;
use crate::service::machine::Machine;
use crate::service::panics::contain;

/// Number of bytes of entries that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// A larger initial state waits in a file.
const INITIAL_BYTES_MAX: usize = 1 << 20;

/// What a replica needs to compute its state in memory again.
pub(crate) struct Reload {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    /// Creates a service that the panic has not touched. The old one may hold a poisoned lock or a wrong cache.
    pub(crate) make: Option<Arc<dyn Fn() -> Erased + Send + Sync>>,
    /// The state before the first entry, until the first snapshot. A new service is no substitute: it may share its state with the old one.
    pub(crate) initial: Mutex<Option<Initial>>,
}

/// An encoded initial state.
#[derive(Clone)]
pub(crate) enum Initial {
    InMemory(Vec<u8>),
    /// The file has no name, so it goes with this value or with the process.
    OnDisk(Arc<dyn SnapshotFile>),
}

/// A record whose traces are still in the state.
pub(in crate::replica) struct Undo {
    entry: Entry,
    index: u64,
}

impl AppliedState {
    /// Called before the first entry of the log.
    pub(in crate::replica) fn keep_initial_state(&self, machine: &dyn Machine) {
        if let Some(reload) = lock(&self.reload).clone().filter(|_| machine.store().is_none()) {
            let mut bytes = Vec::new();
            let is_written = machine.capture(machine.version()).is_ok_and(|write| write(&mut bytes).is_ok());
            let initial = is_written.then(|| {
                // A full disk must not cost the replica its way back.
                let file =
                    (bytes.len() > INITIAL_BYTES_MAX).then(|| self.write_initial(&bytes, &*reload.snapshots));
                file.and_then(Result::ok).map_or(Initial::InMemory(bytes), Initial::OnDisk)
            });
            *lock(&reload.initial) = initial;
        }
    }

    fn write_initial(
        &self,
        state: &[u8],
        snapshots: &dyn SnapshotStore,
    ) -> io::Result<Arc<dyn SnapshotFile>> {
        let meta = SnapshotMeta {
            cluster: self.origin,
            group: self.gate.group,
            last: (0, 0),
            numbering: FenceState::default(),
            membership_at: None,
            membership: Membership::default(),
            sessions_bytes: 0,
            version_entry: VersionEntry::default(),
        };
        let mut writer = snapshots.create(&meta)?;
        writer.write_all(state)?;
        writer.finish_unlisted()
    }

    /// Goes back to before the record `index`, which has met `fault` or was held back. Returns that place. `begun` is the
    /// place in the entry at which the current job has begun. Stops the replica if it cannot survive the fault.
    #[cold]
    pub(in crate::replica) fn park(
        &self,
        machine: &mut dyn Machine,
        entry: &Entry,
        begun: Interpreter,
        index: u64,
        fault: Option<Fault>,
    ) -> Interpreter {
        let has_traces = !matches!(fault, Some(Fault::Misfit(_)));
        match (fault, self.gate.settings.and(machine.last_failure())) {
            (Some(Fault::Panic { .. }), _) if machine.store().is_some_and(|store| store.is_broken()) => {
                crate::sometimes!("a record waits for another store");
                or_halt_on_disk(self.gate.put_back(index));
            }
            (Some(Fault::Panic { panic, .. }), Some(failure)) => {
                crate::sometimes!("a replica parks before a record that has failed");
                self.telemetry.log(Severity::Warning, &format!("record {index} has failed: {panic}"));
                or_halt_on_disk(self.gate.fail(index, failure));
            }
            // This is no failure of the record, so the other members hear of none.
            (Some(Fault::Misfit(reason)), _) => {
                self.note_misfit(reason);
                or_halt_on_disk(self.gate.put_back(index));
            }
            (Some(fault), _) => or_halt(Err(fault)),
            (None, _) => {}
        }
        drop(self.events.take());
        match machine.store() {
            Some(_) => machine.roll_back(index - 1),
            None if !has_traces => {}
            // A reload may take long, and this job may be running on the async runtime.
            None => *lock(&self.undo) = Some(Undo { entry: entry.clone(), index }),
        }
        let mut place = begun;
        while place.index + 1 < index {
            or_halt(place.take_next(entry));
        }
        place
    }

    /// Keeps the command after `place` for the debugger.
    #[cold]
    pub(in crate::replica) fn keep_record(&self, entry: &Entry, mut place: Interpreter) {
        if entry.header.kind != EntryKind::Wake {
            let command = or_halt(place.take_next(entry)).payload.to_vec();
            let id = RecordId::of(&entry.header, place.index);
            self.gate.keep(&KeptRecord {
                id,
                origin: place.seed(self.origin),
                versions: place.version_entry.versions,
                command,
            });
        }
    }

    /// Reloads a state in memory if a record has spoilt it. Each job calls this first, so none sees such a state.
    pub(in crate::replica) fn undo_in_memory(&self, machine: &mut Box<dyn Machine>) {
        let Some(undo) = lock(&self.undo).take() else { return };
        let Some(reload) = lock(&self.reload).clone() else { halt(Stopped::Shutdown) };
        crate::sometimes!("a replica reloads its state after a failed record");
        let newest_base = || {
            let bases = Base::continued(reload.snapshots.list(), reload.log.state().purged);
            bases.into_iter().rfind(|base| base.next_entry() <= undo.entry.header.raft_index)
        };
        loop {
            if let Some(Ok(Erased(new))) = reload.make.as_ref().map(|make| contain(|| make())) {
                *machine = new;
            }
            let base = newest_base();
            let found = base.ok_or_else(|| io::Error::other("the log continues no snapshot"));
            match found.and_then(|base| self.reload_from(base, machine.as_mut(), &reload, &undo)) {
                Ok(()) => return,
                // A snapshot that was being written has finished, and the log before it is gone.
                Err(_) if newest_base() != base => {}
                Err(error) => halt(Stopped::Storage(format!(
                    "the state before record {} cannot be loaded: {error}",
                    undo.index
                ))),
            }
        }
    }

    fn reload_from(
        &self,
        base: Base,
        machine: &mut dyn Machine,
        reload: &Reload,
        undo: &Undo,
    ) -> io::Result<()> {
        // The copy comes first. So it has the verdicts of all entries that the log still has when they are read.
        let verdicts = self.gate.verdicts();
        let mut interpreter = contain(|| reload.restore(base, machine)).map_err(io::Error::other)??;
        let mut next = base.next_entry();
        let end = undo.entry.header.raft_index + 1;
        while next < end {
            let entries = reload.log.read(next..end, READ_BYTES)?;
            if entries.first().is_none_or(|first| first.header.raft_index != next) {
                return Err(io::Error::other("the log was purged"));
            }
            next += entries.len() as u64;
            for entry in &entries {
                or_halt(interpreter.begin(entry, machine));
                self.apply_again(machine, &mut interpreter, entry, &verdicts, undo.index);
            }
        }
        Ok(())
    }

    /// Applies the rest of an entry, up to the record before `end`.
    fn apply_again(
        &self,
        machine: &mut dyn Machine,
        interpreter: &mut Interpreter,
        entry: &Entry,
        verdicts: &Verdicts,
        end: u64,
    ) {
        let mut context = interpreter.context(self.origin).emitting_to(&self.events);
        let mut reply = BytesMut::new();
        while interpreter.has_records() && interpreter.index + 1 < end {
            or_halt(match verdicts.contains_key(&RecordId::of(&entry.header, interpreter.index + 1)) {
                true => interpreter.skip_next(entry, machine, &mut context, &mut reply),
                false => interpreter.apply_next(entry, machine, &mut context, &mut reply, |_, _| ()),
            });
            reply.clear();
            drop(self.events.take());
        }
    }
}

impl Reload {
    /// Gives `machine` the state of `base`. Returns the place in the log after it.
    fn restore(&self, base: Base, machine: &mut dyn Machine) -> io::Result<Interpreter> {
        let Some(last) = base.last else {
            let initial = lock(&self.initial).clone();
            match initial.ok_or_else(|| io::Error::other("the initial state cannot be encoded"))? {
                Initial::InMemory(bytes) => machine.restore(machine.version(), &mut &bytes[..])?,
                Initial::OnDisk(file) => machine.restore(machine.version(), &mut file.open()?)?,
            }
            return Ok(Interpreter::default());
        };
        let file = self.snapshots.open(last)?;
        let meta = file.meta();
        let mut input = file.open()?;
        io::copy(&mut input.by_ref().take(meta.sessions_bytes), &mut io::sink())?;
        machine.restore(meta.service_version(), &mut input)?;
        Ok(Interpreter::after(meta.numbering, meta.version_entry))
    }
}
