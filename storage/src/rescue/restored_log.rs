//! Makes the log of a new cluster from the [tail](super::tail) of a group.
//!
//! The entries keep their terms, their indexes, their times and their sessions. So the node applies them as the old cluster did, and
//! readers continue where they were. Only two things change: the entries get the [marks](lovebird_core::format::restored) of a
//! restore, and they lose the members of the old cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::entry::{Entry, EntryId, EntryKind, Header};
use lovebird_core::format::era::Fork;
use lovebird_core::format::fence::{FenceState, count};
use lovebird_core::format::identity::{Membership, RaftId};
use lovebird_core::format::restored;
use lovebird_core::format::skip::Ledger;
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::snapshot_store::SnapshotMeta;
use lovebird_core::ports::transport::backups::End;
use lovebird_core::service::on_disk::{Contents, contents_of, write_first_checkpoint};

use super::import::{Import, copy, meta};
use super::log_batch::{self, unchecked};
use super::records::{self, BATCH_BYTES, invalid, unreadable_or};
use super::single_node;
use super::tail::{Start, Tail, TailReader, base_beside};
use crate::directory::{SNAPSHOTS, skips};
use crate::disk::Disk;
use crate::snapshot::inspect::{Depth, FileView, inspect_file, open_file};
use crate::snapshot::{SnapshotDirectory, SnapshotOptions};

/// The verified files of one group.
pub(super) struct RestoredLog {
    state: FileView,
    base: Option<FileView>,
    tail: Tail,
    /// The first entry of the tail.
    first: Option<EntryId>,
    /// The numbering at the cut.
    numbering: FenceState,
}

impl RestoredLog {
    /// Verifies every byte of the files beside `state`. `None` if it has no tail.
    pub(super) fn verify(from: &dyn Disk, state: &FileView) -> io::Result<Option<RestoredLog>> {
        let path = records::beside(&state.path);
        let damaged = |what| invalid(format!("{} is damaged: {what}", path.display()));
        let failed = |error| unreadable_or(&path, error, damaged);
        let Some(reader) = TailReader::open(from, &path).map_err(failed)? else { return Ok(None) };
        let base = match reader.tail.start {
            Start::Base => Some(verify_base(from, &base_beside(&state.path))?),
            Start::State | Start::Beginning => None,
        };
        let tail = reader.tail.clone();
        let mut log =
            RestoredLog { state: state.clone(), base, tail, first: None, numbering: FenceState::default() };
        log.follow(reader).map_err(failed)?;
        Ok(Some(log))
    }

    /// Checks that the entries lead from the start, through the state, to the cut.
    fn follow(&mut self, mut reader: TailReader) -> io::Result<()> {
        let state = &self.state.meta;
        let mut last = self.start().map(SnapshotMeta::last_entry);
        let mut numbering = self.start().map(|start| start.numbering).unwrap_or_default();
        let mut has_met_state = self.tail.start == Start::State;
        while let Some(entry) = reader.next()? {
            let header = &entry.header;
            let (after, first_index) = count(numbering, header);
            let follows = header.group == state.group
                && Some(header.raft_index) == last.map_or(Some(0), |last| last.raft_index.checked_add(1))
                && Some(entry.id()) > last
                && header.first_index == first_index.unwrap_or(0);
            if !follows {
                return Err(invalid(format!("entry {} does not continue the log", entry.id())));
            }
            self.first.get_or_insert(entry.id());
            last = Some(entry.id());
            numbering = after;
            has_met_state |= entry.id() == state.last_entry() && numbering == state.numbering;
        }
        self.numbering = numbering;
        if !has_met_state || last != Some(self.last()) || numbering.last_index != self.tail.end.index {
            return Err(invalid("its entries do not lead from the snapshot beside it to the cut"));
        }
        Ok(())
    }

    pub(super) fn into_tail(self) -> Tail {
        self.tail
    }

    fn start(&self) -> Option<&SnapshotMeta> {
        match self.tail.start {
            Start::State => Some(&self.state.meta),
            Start::Base | Start::Beginning => self.base.as_ref().map(|base| &base.meta),
        }
    }

    fn last(&self) -> EntryId {
        let End { term, raft_index, .. } = self.tail.end;
        EntryId::new(term, raft_index)
    }

    /// Describes the group as if a snapshot stood at the cut.
    pub(super) fn at_cut(&self) -> SnapshotMeta {
        let last = (self.tail.end.term, self.tail.end.raft_index);
        SnapshotMeta { last, numbering: self.numbering, ..self.state.meta.clone() }
    }

    /// The cluster's key stays, as after a rescue, because the version entries have it, too.
    fn new_meta(&self, import: &Import, old: &SnapshotMeta) -> SnapshotMeta {
        let numbering = FenceState { token: old.numbering.token.restored(self.tail.seed), ..old.numbering };
        SnapshotMeta { numbering, version_entry: old.version_entry, ..meta(import, old) }
    }

    /// Writes the snapshots. Returns the one after which the log begins.
    fn write_snapshots(&self, target: &Target<'_>) -> io::Result<Option<SnapshotMeta>> {
        let Target { from, disk, path, import, .. } = *target;
        let start = match self.start() {
            Some(start) => Some(self.new_meta(import, start)),
            None => self.write_first_checkpoint(target)?,
        };
        for file in self.base.iter().chain([&self.state]) {
            copy(from, file, disk, path, &self.new_meta(import, &file.meta))?;
        }
        Ok(start)
    }

    /// A new store runs its first migration before the first entry, so no mark could give it the old seed. Therefore the log of a state
    /// on disk begins after a checkpoint. All further replicas then get an image.
    fn write_first_checkpoint(&self, target: &Target<'_>) -> io::Result<Option<SnapshotMeta>> {
        let contents = contents_of(&open_file(target.from, &self.state.path, Depth::Ends)?)?;
        let (Contents::Image(format, _), Some(first)) = (contents, self.first) else { return Ok(None) };
        let empty = SnapshotMeta {
            last: (first.term, first.raft_index),
            numbering: FenceState::default(),
            sessions_bytes: 0,
            version_entry: VersionEntry::default(),
            ..self.state.meta.clone()
        };
        let meta = self.new_meta(target.import, &empty);
        let folder = target.path.join(SNAPSHOTS);
        let store =
            SnapshotDirectory::open(target.disk.clone(), &folder, meta.group, SnapshotOptions::default())?;
        let mut writer = store.create(&meta)?;
        write_first_checkpoint(format, &mut writer)?;
        writer.finish().map(|_| Some(meta))
    }

    fn write(&self, target: &Target<'_>, log: &dyn LogStore) -> io::Result<()> {
        if let Some(start) = self.write_snapshots(target)? {
            log.install(start.last_entry(), start.numbering)?;
            log.purge(start.last_entry())?;
        }
        let id = RaftId::new(target.import.node, target.import.incarnation);
        let vote = single_node::vote(id, self.tail.end.term, target.fork)
            .ok_or_else(|| invalid("there is no later term"))?;
        log.save_vote(vote, unchecked())?;

        let path = records::beside(&self.state.path);
        let changed = || io::Error::other(format!("{} has changed during the import", path.display()));
        let mut reader = TailReader::open(target.from, &path)?.ok_or_else(changed)?;
        let membership = meta(target.import, &self.state.meta).membership;
        let purged = log.state().purged;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while let Some(entry) = reader.next()? {
            if Some(entry.id()) > purged {
                batch_bytes += entry.encoded_bytes();
                batch.push(self.new_entry(entry, &membership)?);
            }
            if batch_bytes >= BATCH_BYTES {
                batch_bytes = 0;
                log.append(std::mem::take(&mut batch), unchecked())?;
            }
        }
        log.append(batch, unchecked())?;
        if log.state().last != Some(self.last()) {
            return Err(changed());
        }
        log.save_committed(Some(self.last()))
    }

    /// The new node is the only member from the first entry on.
    fn new_entry(&self, entry: Entry, membership: &Membership) -> io::Result<Entry> {
        let header = entry.header;
        let new = match header.kind {
            EntryKind::Membership if header.raft_index == 0 => {
                single_node::entry(header.group, entry.id(), membership)
            }
            EntryKind::Membership => {
                Ok(restored::with_body(Header { kind: EntryKind::Blank, codec: 0, ..header }, Bytes::new()))
            }
            _ => restored::mark(entry, self.tail.seed),
        };
        new.map_err(invalid)
    }
}

/// Whether all these logs end at the same instant.
pub(super) fn have_one_cut(logs: &[RestoredLog]) -> bool {
    logs.iter().all(|log| log.tail.cut_time.is_some() && log.tail.cut_time == logs[0].tail.cut_time)
}

fn verify_base(from: &dyn Disk, path: &Path) -> io::Result<FileView> {
    if !from.exists(path)? {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{} is missing", path.display())));
    }
    inspect_file(from, path, Depth::Everything)
}

/// An import in progress.
pub(super) struct Target<'a> {
    /// The disk with the backup.
    pub(super) from: &'a dyn Disk,
    pub(super) disk: &'a Arc<dyn Disk>,
    /// The new data directory, which has a log already.
    pub(super) path: &'a Path,
    pub(super) import: &'a Import,
    pub(super) fork: Option<Fork>,
}

/// Writes the snapshots, the entries and the verdicts of these groups, durably.
pub(super) fn write_all(target: &Target<'_>, groups: &[RestoredLog]) -> io::Result<()> {
    if groups.is_empty() {
        return Ok(());
    }
    log_batch::write_much(target.disk, target.path, |log| {
        groups.iter().try_for_each(|group| group.write(target, &*log.group(group.state.meta.group)))
    })?;
    let ledger = |RestoredLog { state, tail, .. }: &RestoredLog| {
        (state.meta.group, Ledger::restored(tail.verdicts.clone(), tail.end.index))
    };
    let ledgers = groups.iter().filter(|group| !group.tail.verdicts.is_empty()).map(ledger).collect();
    skips::carry_over(&**target.disk, target.path, ledgers)
}
