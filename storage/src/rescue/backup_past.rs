//! Reads one group of a backup, for a replay without a node. Changes nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{ClusterId, GroupId};
use lovebird_core::format::skip::RecordId;
use lovebird_core::ports::past::{Base, Past};
use lovebird_core::ports::snapshot_store::SnapshotFile;
use lovebird_core::service::on_disk::{Contents, contents_of};

use super::records;
use super::restored_log::RestoredLog;
use super::tail::{Start, Tail, TailReader, base_beside};
use crate::disk::Disk;
use crate::snapshot::inspect::{Depth, inspect_file, open_file};

/// A snapshot file, and the [tail](super::tail) beside it if there is one.
pub struct BackupPast {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    group: GroupId,
    /// The states from which a replay can begin, oldest first. The initial state has no file.
    bases: Vec<(Base, Option<PathBuf>)>,
    tail: Option<Tail>,
    /// The reader of the tail, and the raft index after its last entry.
    reader: Mutex<Option<(TailReader, u64)>>,
}

impl BackupPast {
    /// Verifies every byte of the snapshot at `path` and of the files beside it, as an import does.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> io::Result<BackupPast> {
        let view = inspect_file(&*disk, path, Depth::Everything)?;
        // An older snapshot of a state on disk may be only a checkpoint, without the store's data.
        let with_data = |path: &Path| {
            let file = open_file(&*disk, path, Depth::Ends)?;
            let has_data = !matches!(contents_of(&file)?, Contents::Checkpoint);
            io::Result::Ok(has_data.then(|| (Base::of(&file), Some(path.to_owned()))))
        };
        let state = with_data(path)?.ok_or_else(|| {
            let text =
                "has no data, because its state is on disk: use a file that `lovebird export` has written";
            io::Error::other(format!("{} {text}", path.display()))
        })?;
        let tail = RestoredLog::verify(&*disk, &view)?.map(RestoredLog::into_tail);
        let older = match tail.as_ref().map(|tail| tail.start) {
            None | Some(Start::State) => None,
            Some(Start::Base) => with_data(&base_beside(path))?,
            Some(Start::Beginning) => Some((Base::default(), None)),
        };
        let bases = older.into_iter().chain([state]).collect();
        Ok(BackupPast {
            disk,
            path: path.into(),
            group: view.meta.group,
            bases,
            tail,
            reader: Mutex::default(),
        })
    }

    /// The group to which the files belong.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The seed of the group's random numbers. Without a tail, no record draws any.
    pub fn seed(&self) -> ClusterId {
        self.tail.as_ref().map(|tail| tail.seed).unwrap_or_default()
    }

    /// The snapshot itself.
    pub fn state(&self) -> Base {
        self.bases[self.bases.len() - 1].0
    }

    /// The raft index after the last entry.
    pub fn end(&self) -> u64 {
        self.tail.as_ref().map_or(self.state().next_entry(), |tail| tail.end.raft_index + 1)
    }
}

impl Past for BackupPast {
    fn bases(&self) -> Vec<Base> {
        self.bases.iter().map(|(base, _)| *base).collect()
    }

    fn last_index(&self) -> u64 {
        self.tail.as_ref().map_or(self.state().index, |tail| tail.end.index)
    }

    fn snapshot(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        let path =
            self.bases.iter().find(|(base, _)| base.last == Some(last)).and_then(|(_, path)| path.as_ref());
        Ok(Arc::new(open_file(&*self.disk, path.ok_or(io::ErrorKind::NotFound)?, Depth::Ends)?))
    }

    /// A tail can only be read from its start. So this is fast only if it continues the last call.
    fn entries(&self, from: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut place = self.reader.lock().unwrap_or_else(PoisonError::into_inner);
        if place.as_ref().is_none_or(|(_, next)| *next > from) {
            *place = TailReader::open(&*self.disk, &records::beside(&self.path))?.map(|reader| (reader, 0));
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while let Some((reader, next)) = place.as_mut().filter(|_| entries.is_empty() || bytes < bytes_max)
            && let Some(entry) = reader.next()?
        {
            *next = entry.header.raft_index + 1;
            if *next > from {
                bytes += entry.encoded_bytes();
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn has_skipped(&self, record: RecordId) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.verdicts.contains_key(&record))
    }
}
