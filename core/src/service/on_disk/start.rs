//! Opens a replica's store, and checks that it fits the newest checkpoint and the log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::live::{LiveStore, Setting, without_panic};
use super::machine::migrate;
use super::notes::{Checkpoint, Head, Stamp, damaged, open_state, outputs_from};
use super::opened::Opened;
use super::untyped::{AnyView, Failure};
use crate::format::fence::FenceState;
use crate::format::output::take_output;
use crate::format::versions::Versions;
use crate::ports::medium::ADVICE;
use crate::ports::runtime::lock;
use crate::ports::store_folders::Doubt;

const LAST_RESORT: &str =
    "if there is no other copy, an empty file `only-copy` in its folder lets the node use it";

const BUILT_FROM_THE_LOG: &str = "the log has records but no store, so a new store is built from them. If the state \
     was in memory, such a switch works only until the first snapshot: use a reshape to move a state to disk";

impl LiveStore {
    /// Opens the store, or creates the first one. The inner error says why the replica needs another store.
    pub(crate) fn open(&self) -> io::Result<Result<(), String>> {
        let Setting { folders, snapshots, log, .. } = self.setting();
        let newest = snapshots.latest()?;
        let checkpoint = newest
            .as_ref()
            .map(|file| {
                let read = open_state(&**file, &mut io::sink())
                    .and_then(|mut state| self.read_checkpoint(&mut state));
                // A file that matches its checksums needs another build, not a repair.
                read.map_err(|error| {
                    match file.open().and_then(|mut all| io::copy(&mut all, &mut io::sink())) {
                        Err(damage) if damage.kind() == io::ErrorKind::InvalidData => {
                            io::Error::new(damage.kind(), format!("{damage}. {ADVICE}"))
                        }
                        _ => error,
                    }
                })
            })
            .transpose()?;
        let covered = newest.map(|file| file.meta().numbering).unwrap_or_default();
        if let Some(checkpoint) = checkpoint.as_ref().filter(|checkpoint| !checkpoint.has_image) {
            self.change(|| self.adopt_sealed(checkpoint))?;
        }
        let folder = self.change(|| folders.tidy().and_then(|()| folders.current()))?;
        let folder = match (folder, &checkpoint) {
            // The replica will import it.
            (_, Some(Checkpoint { has_image: true, .. })) => return Ok(Ok(())),
            (None, None) if log.state().purged.is_none() => {
                if log.state().last_index > 0 {
                    tracing::warn!(target: "lovebird", "{BUILT_FROM_THE_LOG}");
                }
                return self.begin_anew().map(Ok);
            }
            (None, _) => return Ok(Err("the store is missing from the folder `stores`".to_owned())),
            (Some(folder), _) => folder,
        };
        // Without a checkpoint, only the folder can tell that this is the wrong program.
        let format = folders.format(&folder)?;
        if let Some(found) =
            format.as_ref().filter(|found| checkpoint.is_none() && *found != self.service.format)
        {
            return Err(self.other_format(found));
        }
        let synced = checkpoint.map(|checkpoint| checkpoint.head).unwrap_or_default();
        self.change(|| {
            let mut own_up_to = None;
            let checked =
                without_panic(|| self.open_checked(folder.clone(), covered, synced, &mut own_up_to));
            let (doubt, problem) = match checked {
                Ok(Some((opened, head))) => {
                    *lock(&self.current) = Some((Arc::new(opened), head));
                    return folders.set_doubt(&folder, Doubt::None).map(Ok);
                }
                Ok(None) => (Doubt::Unchecked, "it has records that the log has lost".to_owned()),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    (Doubt::Unusable, error.to_string())
                }
                Err(error) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("the store {}: {error}", folder.display()),
                    ));
                }
            };
            folders.set_doubt(&folder, doubt)?;
            *lock(&self.refused_up_to) = own_up_to;
            Ok(Err(format!("the store {} cannot be used: {problem}", folder.display())))
        })
    }

    /// Creates an empty store, so that the replica applies the log from its first entry.
    pub(crate) fn begin_anew(&self) -> io::Result<()> {
        let Setting { snapshots, origin, .. } = self.setting();
        snapshots
            .list()
            .iter()
            .filter_map(|base| base.last)
            .try_for_each(|last| snapshots.set_aside(last))?;
        self.replace(None, |new| {
            let (mut transaction, mut head) = (new.store.begin()?, Head::default());
            // This comes before the first entry, so the oldest rules hold, whenever a replica is created.
            let migrated = migrate(&mut *transaction, &mut head, *origin, Versions::default(), None)
                .and_then(|()| head.ask_timers(&mut *transaction, &head.context(*origin)));
            migrated.map_err(|failure| match failure {
                Failure::Store(error) => error,
                Failure::Undecodable(error) => io::Error::other(error),
                Failure::Service(text) => {
                    io::Error::other(format!("the service cannot set up a new store: {text}"))
                }
            })?;
            head.write(&mut *transaction)?;
            transaction.commit()
        })
    }

    /// `covered` is the end of the newest checkpoint, and `synced` its head. Returns `None` for a sound store that is ahead of its log.
    /// Sets `own_up_to` to the store's last record, if that can be read and the log has it. Any other store may have unique records.
    fn open_checked(
        &self,
        folder: PathBuf,
        covered: FenceState,
        synced: Head,
        own_up_to: &mut Option<u64>,
    ) -> io::Result<Option<(Opened, Head)>> {
        let Setting { folders, log, .. } = self.setting();
        if folders.format(&folder)?.as_deref() != Some(self.service.format) {
            return Err(damaged(format!("it lacks the empty file `format-{}`", self.service.format)));
        }
        let doubt = folders.doubt(&folder)?;
        let mut opened = Opened::new(&self.service, folders.clone(), folder, None)?;
        let index = covered.last_index;
        let end = log.state().last_index.max(index);
        let stamp_at = |index| {
            let at = log.find(index).and_then(|raft_index| log.numbering_at(raft_index)).unwrap_or(covered);
            Stamp { index: index.min(at.last_index), term: at.term, time: at.time }
        };
        let is_known = |stamp: Stamp| stamp == synced.last || stamp == stamp_at(stamp.index);
        // This comes before the check, because some databases refuse all work once they have met damage.
        let unchecked = without_panic(|| Head::read(&*opened.store.view()?)).ok().map(|head| head.last);
        *own_up_to = unchecked.filter(|last| last.index <= end && is_known(*last)).map(|last| last.index);
        if folders.is_only_copy(&opened.folder) {
            tracing::warn!(target: "lovebird", "using the store {} without a check, because it is marked as the only copy", opened.folder.display());
        } else if doubt != Doubt::None {
            tracing::info!(target: "lovebird", "checking the whole store {}", opened.folder.display());
            opened.store.check().map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => damaged(format!("{error} ({LAST_RESORT})")),
                _ => error,
            })?;
            check_outputs(&*opened.store.view()?)?;
        }
        let head = Head::read(&*opened.store.view()?)?;
        let last = head.last.index;
        if last < index || head.version < synced.version {
            return Err(damaged(format!(
                "it is too old: it ends at record {last}, but had synced record {index}"
            )));
        }
        if head.outputs_after > index {
            return Err(damaged(format!(
                "it lacks the replies after the newest snapshot, at log index {index}"
            )));
        }
        crate::sometimes!(last > index, "a store is ahead of its checkpoint at a start");

        // The log or the checkpoint must know the store's last record.
        if is_known(head.last) && (last <= end || doubt != Doubt::Rescued) {
            return Ok(Some((opened, head)));
        }
        if last <= end
            || !(is_known(head.last) || stored_stamp(&*opened.store.view()?, end)?.is_none_or(is_known))
        {
            return Err(damaged(format!(
                "it belongs to another log: this one does not have its record {last}"
            )));
        }
        // With a whole log, other replicas would begin at its first entry, and never get the further effects.
        if doubt != Doubt::Rescued || log.state().purged.is_none() {
            return Ok(None);
        }
        tracing::warn!(target: "lovebird", "the rescued log ends at record {end}. The store keeps the effects of the records up to {last}, but not their replies and events");
        let (mut transaction, head) = (opened.store.begin()?, Head { last: stamp_at(end), ..head });
        transaction.remove_notes(end + 1..last + 1)?;
        head.write(&mut *transaction)?;
        transaction.commit()?;
        opened.sync().map(|()| Some((opened, head)))
    }
}

/// The stamp of a record whose outputs the store has.
fn stored_stamp(view: &dyn AnyView, index: u64) -> io::Result<Option<Stamp>> {
    let (_, mut note) = outputs_from(view, index)?.unwrap_or_default();
    let output = std::iter::from_fn(|| take_output(&mut note)).find(|output| output.index == index);
    Ok(output.map(|output| Stamp { index, term: output.term, time: output.time }))
}

/// Checks that the notes have all outputs that the head promises.
fn check_outputs(view: &dyn AnyView) -> io::Result<()> {
    let head = Head::read(view)?;
    let mut next = head.outputs_after + 1;
    while next <= head.last.index {
        match outputs_from(view, next)? {
            Some((last, note)) if take_output(&mut note.clone()).is_some_and(|first| first.index <= next) => {
                next = last + 1
            }
            _ => return Err(damaged(format!("it lacks the reply to record {next}"))),
        }
    }
    Ok(())
}
