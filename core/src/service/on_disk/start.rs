//! Opens a replica's store, and checks that it fits the newest checkpoint and the log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::live::{LiveStore, Setting, without_panic};
use super::machine::migrate;
use super::notes::{Checkpoint, Head, Stamp, damaged, open_state, read_note};
use super::opened::Opened;
use super::untyped::{AnyView, Failure};
use crate::format::output::take_output;
use crate::ports::runtime::lock;
use crate::ports::store_folders::Doubt;

impl LiveStore {
    /// Opens the store, or creates the first one. The inner error says why the replica needs another store.
    pub(crate) fn open(&self) -> io::Result<Result<(), String>> {
        let Setting { folders, snapshots, log, .. } = self.setting();
        let read = |file: Arc<_>| self.read_checkpoint(&mut open_state(&*file, &mut io::sink())?);
        let checkpoint = snapshots.latest()?.map(read).transpose()?;
        let folder = self.change(|| folders.tidy().and_then(|()| folders.current()))?;
        let folder = match (folder, &checkpoint) {
            // The replica will import it.
            (_, Some(Checkpoint { has_image: true, .. })) => return Ok(Ok(())),
            (None, None) if log.state().purged.is_none() => return self.begin_anew().map(Ok),
            (None, _) => return Ok(Err("the store is missing".to_owned())),
            (Some(folder), _) => folder,
        };
        self.change(|| match without_panic(|| self.open_checked(folder.clone(), checkpoint)) {
            Ok((opened, head)) => {
                *lock(&self.current) = Some((Arc::new(opened), head));
                folders.set_doubt(&folder, Doubt::None).map(Ok)
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                folders.set_doubt(&folder, Doubt::Unusable)?;
                Ok(Err(format!("the store {} cannot be used: {error}", folder.display())))
            }
            Err(error) => {
                Err(io::Error::new(error.kind(), format!("the store {}: {error}", folder.display())))
            }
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
            let migrated = migrate(&mut *transaction, &mut head, *origin, 1)
                .and_then(|()| transaction.next_wake(&head.context(*origin)));
            head.next_wake = migrated.map_err(|failure| match failure {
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

    fn open_checked(&self, folder: PathBuf, checkpoint: Option<Checkpoint>) -> io::Result<(Opened, Head)> {
        let folders = self.setting().folders.clone();
        let is_doubted = folders.doubt(&folder)? != Doubt::None;
        let mut opened = Opened::new(&self.service, folders, folder, None)?;
        if is_doubted {
            tracing::info!(target: "lovebird", "checking the whole store {}", opened.folder.display());
            opened.store.check()?;
        }
        let view = opened.store.view()?;
        let head = Head::read(&*view)?;
        self.check_place(head, checkpoint)?;
        if is_doubted {
            check_outputs(&*view, head)?;
        }
        Ok((opened, head))
    }

    fn check_place(&self, head: Head, checkpoint: Option<Checkpoint>) -> io::Result<()> {
        let (index, synced) =
            checkpoint.map(|checkpoint| (checkpoint.index, checkpoint.head)).unwrap_or_default();
        let (log, last) = (&self.setting().log, head.last.index);
        let logged = log.find(last).and_then(|raft_index| log.numbering_at(raft_index));
        if last < synced.last.index || head.version < synced.version {
            return Err(damaged(format!(
                "it is too old: it ends at record {last}, but had synced record {}",
                synced.last.index
            )));
        }
        if head.last != synced.last
            && Some(head.last) != logged.map(|at| Stamp { index: last, term: at.term, time: at.time })
        {
            return Err(damaged(format!(
                "it belongs to another log: this one does not have its record {last}"
            )));
        }
        if head.outputs_after > index {
            return Err(damaged(format!(
                "it lacks the replies after the newest snapshot, at log index {index}"
            )));
        }
        crate::sometimes!(last > index, "a store is ahead of its checkpoint at a start");
        Ok(())
    }
}

/// Checks that the notes have all outputs that the head promises.
fn check_outputs(view: &dyn AnyView, head: Head) -> io::Result<()> {
    let mut next = head.outputs_after + 1;
    while next <= head.last.index {
        match read_note(view, next)? {
            Some((last, note)) if take_output(&mut note.clone()).is_some_and(|first| first.index <= next) => {
                next = last + 1
            }
            _ => return Err(damaged(format!("it lacks the reply to record {next}"))),
        }
    }
    Ok(())
}
