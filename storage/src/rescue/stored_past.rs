//! Reads the history in a data directory or in an exported file, for a replay without a node. Takes no lock and changes nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{GroupId, Identity, RaftId};
use lovebird_core::format::skip::{Ledger, Ledgers, RecordId};
use lovebird_core::ports::past::{Base, Past};
use lovebird_core::ports::snapshot_store::SnapshotFile;

use super::group_survey::{GroupState, Newest};
use crate::directory::{LOG, SNAPSHOTS, identity, skips};
use crate::disk::Disk;
use crate::log::inspect::{GroupView, Verdict, examine};
use crate::snapshot::inspect::{Depth, SnapshotView, State, inspect_directory, open_file};

/// The logs and snapshots of all groups in a data directory.
pub struct StoredHistory {
    /// The identity in the directory.
    pub identity: Identity,
    disk: Arc<dyn Disk>,
    logs: Vec<Arc<GroupView>>,
    snapshots: Vec<SnapshotView>,
    ledgers: Ledgers,
}

impl std::fmt::Debug for StoredHistory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredHistory").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl StoredHistory {
    /// Reads and verifies the whole log of the data directory at `path`. A node may run on it meanwhile.
    ///
    /// # Errors
    /// Fails if `path` is not a data directory, if its log is damaged, or if the disk fails.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> io::Result<StoredHistory> {
        if !disk.exists(&path.join(identity::IDENTITY))? {
            return Err(io::Error::other(format!("{} is not the data directory of a node", path.display())));
        }
        let identity = identity::read(&*disk, path).map_err(io::Error::other)?.identity;
        let inspection = examine(&*disk, &path.join(LOG))?;
        if let Verdict::Refused(error) = inspection.report.verdict {
            return Err(error.into());
        }
        // A node writes a snapshot before it purges the log. So the snapshots come second.
        let snapshots = inspect_directory(&*disk, &path.join(SNAPSHOTS), Depth::Ends)?;
        Ok(StoredHistory {
            identity,
            ledgers: skips::read(&*disk, path)?,
            disk,
            logs: inspection.views.into_iter().map(Arc::new).collect(),
            snapshots,
        })
    }

    /// The past of one group, up to the last record that the directory shows to be committed. `None` if it does not hold the group.
    pub fn past(&self, group: GroupId) -> io::Result<Option<StoredPast>> {
        let log = self.logs.iter().find(|log| log.group() == group).cloned();
        let views: Vec<SnapshotView> =
            self.snapshots.iter().filter(|view| view.group == group).cloned().collect();
        if log.is_none() && views.is_empty() {
            return Ok(None);
        }
        let GroupState { survey, newest, .. } = GroupState::new(RaftId::default(), log.as_deref(), &views);
        let mut files = Vec::new();
        for view in views.into_iter().filter(|view| matches!(view.state, State::Finished { .. })) {
            files.push((Base::of(&open_file(&*self.disk, &view.path, Depth::Ends)?), view.path));
        }
        // If a snapshot was about to replace the log, only that snapshot counts.
        let log = log.filter(|_| newest == Newest::Log);
        let purged = log.as_ref().map_or(survey.committed, |log| log.state().purged);
        let bases = Base::continued(files.iter().map(|(base, _)| *base).collect(), purged);
        Ok(Some(StoredPast {
            disk: self.disk.clone(),
            ledger: self.ledgers.get(&group).cloned().unwrap_or_default(),
            log,
            files,
            bases,
            last: survey.committed,
            last_index: survey.committed_index,
        }))
    }
}

/// The past of one group, as files hold it.
pub struct StoredPast {
    disk: Arc<dyn Disk>,
    log: Option<Arc<GroupView>>,
    files: Vec<(Base, PathBuf)>,
    bases: Vec<Base>,
    last: Option<EntryId>,
    last_index: u64,
    ledger: Ledger,
}

impl std::fmt::Debug for StoredPast {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredPast").field("bases", &self.bases).finish_non_exhaustive()
    }
}

impl StoredPast {
    /// Number of records at the end of the log that the directory does not show to be committed. They may be committed all the same: a
    /// node stores that fact only with its next write, or at a clean stop.
    pub fn uncertain_records(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.state().last_index.saturating_sub(self.last_index))
    }

    /// Includes the [uncertain records](StoredPast::uncertain_records).
    pub fn with_uncertain_records(self) -> StoredPast {
        match self.log.as_ref().map(|log| log.state()).filter(|state| state.last_index > self.last_index) {
            Some(state) => StoredPast { last: state.last, last_index: state.last_index, ..self },
            None => self,
        }
    }

    /// The past that consists of one snapshot file, such as an exported one.
    ///
    /// # Errors
    /// Fails if the file is not a finished snapshot.
    pub fn of_file(disk: Arc<dyn Disk>, path: &Path) -> io::Result<StoredPast> {
        let base = Base::of(&open_file(&*disk, path, Depth::Ends)?);
        Ok(StoredPast {
            disk,
            log: None,
            ledger: Ledger::default(),
            files: vec![(base, path.into())],
            bases: vec![base],
            last: base.last,
            last_index: base.index,
        })
    }
}

impl Past for StoredPast {
    fn has_skipped(&self, record: RecordId) -> bool {
        self.ledger.has_skipped(record)
    }

    fn has_forgotten(&self, index: u64) -> bool {
        self.ledger.has_forgotten(index)
    }

    fn bases(&self) -> Vec<Base> {
        self.bases.clone()
    }

    fn last_index(&self) -> u64 {
        self.last_index
    }

    fn snapshot(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        let (_, path) =
            self.files.iter().find(|(base, _)| base.last == Some(last)).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(open_file(&*self.disk, path, Depth::Ends)?))
    }

    fn entries(&self, from: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        match self.log.as_ref().zip(self.last) {
            Some((log, last)) if from <= last.raft_index => log.read(from..last.raft_index + 1, bytes_max),
            _ => Ok(Vec::new()),
        }
    }
}
