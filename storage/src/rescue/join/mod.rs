//! Builds one data directory from the good parts of several, and rescues it.
//!
//! 1. Read what is left in each directory (`sources`).
//! 2. For each group, find the best log, and a good copy of each of its entries (`chain`).
//! 3. Write a new directory inside the chosen one, and [`rescue`](super::rescue) it. A crash up to here leaves all directories as they were.
//! 4. Move the old content of the chosen directory aside, and the new content in. After a crash, the node's next start finishes this step.

mod chain;
mod sources;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use lovebird_core::collections::SmallMap;
use lovebird_core::format::directory::{DIRECTORY_GROUP, is_on_disk};
use lovebird_core::format::identity::{ClusterId, GroupId, Identity, RaftId};
use lovebird_core::format::skip::{Ledger, Ledgers};
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};

use super::error::{RescueError, unusable};
use super::log_batch::unchecked;
use super::{FIRST_GROUP, RescueReport, rescue_and_retire};
use crate::directory::fork::Retire;
use crate::directory::metadata::MetadataFile;
use crate::directory::subscribers::SUBSCRIBERS;
use crate::directory::{self, LOG, SNAPSHOTS, STORES, aside, receipts};
use crate::disk::{Disk, DiskLock};
use crate::log::{Log, Options, Prepare};
use crate::snapshot::inspect::directory_of;
use crate::stores;
use chain::{Chain, Holding, Pool};

/// Size of a segment of the new log, and number of bytes that are copied at a time.
const PIECE_BYTES: usize = 4 << 20;

/// The good parts of several data directories of one cluster, put together. No acknowledged record is lost as long as each entry has one
/// good copy, or a good snapshot covers it.
pub struct Join {
    /// The directory that gets the result, and the place and the identity of the node's data in it.
    directory: PathBuf,
    source: PathBuf,
    identity: Identity,
    directory_index: u64,
    logs: BTreeMap<GroupId, (Pool, Chain)>,
    groups: BTreeMap<GroupId, JoinedGroup>,
    /// What the directories know about skipped records.
    ledgers: Ledgers,
    locks: Vec<DiskLock>,
}

/// What a [`Join`] keeps of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinedGroup {
    /// The log index of the last record that is kept. `None` if nothing of the group is kept.
    pub last_index: Option<u64>,
    /// The first log index at which an acknowledged record may be lost. `None` if certainly none is lost.
    pub lost_from: Option<u64>,
    /// Whether later entries exist, but follow one that has no good copy. A rescue gives them up.
    pub has_hole: bool,
}

impl Join {
    /// Reads the directories completely. Takes no lock and changes nothing. The result will go into the first directory whose node is
    /// a member.
    ///
    /// # Errors
    /// Fails if the directories belong to different clusters, if a later version has written one, or if too little is left of group 0.
    /// Also fails if no directory can tell which records of a group were skipped.
    pub fn look(disk: &dyn Disk, directories: &[PathBuf]) -> Result<Join, RescueError> {
        let mut sources = sources::read_all(disk, directories)?;
        // No other copy can make up for the lost end of the only one.
        let lacks_end = matches!(&sources[..], [only] if only.has_lost_its_end(disk));
        let ledgers = ledgers_by_group(disk, &sources)?;
        let mut holdings: SmallMap<GroupId, Vec<Holding>> = SmallMap::new();
        for (group, holding) in sources.iter_mut().flat_map(|source| std::mem::take(&mut source.groups)) {
            holdings.entry(group).or_default().push(holding);
        }
        let mut logs = BTreeMap::new();
        let mut groups = BTreeMap::new();
        for (group, pool) in holdings.into_iter().map(|(group, holdings)| (group, Pool::of(holdings))) {
            match pool.best() {
                (Some(chain), has_hole) => {
                    groups.insert(group, describe(&pool, &chain, has_hole || lacks_end));
                    logs.insert(group, (pool, chain));
                }
                (None, false) if pool.log.committed.is_empty() => {}
                (None, _) => {
                    _ = groups
                        .insert(group, JoinedGroup { last_index: None, lost_from: Some(1), has_hole: true })
                }
            }
        }
        // A log that has lost its end shows no hole. But its receipts say which records it had.
        for source in sources.iter().filter(|source| receipts::shortened_log(disk, &source.path).is_some()) {
            for (group, receipt) in receipts::read(disk, &source.path).unwrap_or_default().1 {
                if let Some(joined) = groups.get_mut(&group).filter(|joined| joined.lost_from.is_some()) {
                    joined.has_hole |= joined.last_index < Some(receipt.last);
                }
            }
        }
        let too_little = |what: &str| {
            RescueError::Config(format!(
                "none of these directories has {what}: name more of them, or restore a backup"
            ))
        };
        let (pool, first) = logs
            .get(&FIRST_GROUP)
            .ok_or_else(|| too_little("a good snapshot of group 0, or its first entries"))?;
        let identified = || sources.iter().filter_map(|source| Some((source, source.identity.clone()?)));
        let member = pool
            .memberships(first)
            .find_map(|of| identified().find(|(_, identity)| of.members.contains_key(&identity.id)));
        let (source, identity) = member.ok_or_else(|| too_little("the good identity file of a member"))?;
        let directory_index = sources
            .iter()
            .filter_map(|source| Some(source.metadata.as_ref()?.directory_index))
            .max()
            .unwrap_or(0);
        let (directory, source) = (source.named.clone(), source.path.clone());
        let ledgers = ledgers
            .into_iter()
            .map(|(group, copies)| {
                let memberships: Vec<_> =
                    logs.get(&group).into_iter().flat_map(|(pool, chain)| pool.memberships(chain)).collect();
                (group, Ledger::joined(identity.id.incarnation, &copies, &memberships))
            })
            .collect();
        Ok(Join { ledgers, directory, source, identity, directory_index, logs, groups, locks: Vec::new() })
    }

    /// Like [`Join::look`], but first locks the directories, so that no node changes them. [`Join::rescue`] needs this.
    ///
    /// # Errors
    /// Also fails if a node runs on one of the directories.
    pub fn lock(disk: &dyn Disk, directories: &[PathBuf]) -> Result<Join, RescueError> {
        let mut locks = Vec::new();
        for path in directories {
            aside::resume(disk, path)?;
            if disk.exists(&path.join(directory::LOCK)).map_err(RescueError::Disk)? {
                locks.push(directory::lock(disk, path)?);
            }
        }
        Ok(Join { locks, ..Join::look(disk, directories)? })
    }

    /// The directory that gets the result.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The node of that directory, and its cluster before the rescue.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// All groups of which any directory has something.
    pub fn groups(&self) -> &BTreeMap<GroupId, JoinedGroup> {
        &self.groups
    }

    /// Whether the join knows of a skip that a [`rescue`](super::rescue) of the directory `path` alone would forget.
    pub fn adds_skips_to(&self, disk: &dyn Disk, path: &Path) -> bool {
        let Ok(mut own) = directory::skips::read(disk, path) else { return true };
        let mut kept = self.ledgers.iter().filter(|(group, _)| self.logs.contains_key(group));
        kept.any(|(group, joined)| !own.remove(group).unwrap_or_default().covers(joined))
    }

    /// Like [`rescue`](super::rescue), with the joined logs. **Check [`JoinedGroup::has_hole`] first.** The old content of [`Join::directory`]
    /// stays in its folder `aside`, so the disk needs room for both. The other directories do not change.
    ///
    /// # Errors
    /// The errors of [`rescue`](super::rescue).
    pub fn rescue(self, disk: Arc<dyn Disk>, cluster: ClusterId) -> Result<RescueReport, RescueError> {
        self.rescue_and_retire(disk, cluster, Retire::Nobody)
    }

    /// Like [`Join::rescue`]. No node starts from the rescued directory before it names the cluster that must retire.
    #[doc(hidden)]
    pub fn rescue_and_retire(
        self,
        disk: Arc<dyn Disk>,
        cluster: ClusterId,
        retire: Retire,
    ) -> Result<RescueReport, RescueError> {
        let _lock = self.locks.is_empty().then(|| directory::lock(&*disk, &self.directory)).transpose()?;
        let new = self.directory.join(aside::BUILDING);
        self.write(&disk, &new).map_err(RescueError::Disk)?;
        directory::write(&*disk, &new, &self.identity)?;
        let report = rescue_and_retire(disk.clone(), &new, cluster, retire)?;
        aside::swap(&*disk, &self.directory).map_err(RescueError::Disk)?;
        Ok(report)
    }

    fn write(&self, disk: &Arc<dyn Disk>, new: &Path) -> io::Result<()> {
        if disk.exists(new)? {
            disk.remove_dir(new)?;
            disk.sync_dir(&self.directory.join(aside::ASIDE))?;
        }
        aside::create(&**disk, new)?;
        self.write_log(disk, new)?;
        // As after an import, all replicas get the id of their disk.
        let incarnation = self.identity.id.incarnation;
        let replicas =
            self.logs.range(DIRECTORY_GROUP + 1..).map(|(group, _)| (*group, incarnation)).collect();
        let mut metadata =
            Metadata { replicas, directory_index: self.directory_index, ..Metadata::default() };
        for (group, (_, chain)) in &self.logs {
            if let Some(store) = chain
                .snapshots
                .last()
                .map(|newest| stores::needed_by(&**disk, &newest.path))
                .transpose()?
                .flatten()
            {
                let sealed = stores::sealed(&**disk, store.parent().unwrap_or(&store))?;
                for folder in sealed.iter().chain([&store]) {
                    copy_folder(&**disk, folder, &new.join(STORES).join(directory_of(*group)))?;
                }
            }
            for snapshot in &chain.snapshots {
                copy(&**disk, &snapshot.path, &new.join(SNAPSHOTS).join(directory_of(*group)))?;
                metadata.diverged.extend(snapshot.diverged.map(|index| (*group, (incarnation, index))));
            }
        }
        if disk.exists(&self.source.join(SUBSCRIBERS))? {
            copy(&**disk, &self.source.join(SUBSCRIBERS), new)?;
        }
        directory::skips::carry_over(&**disk, new, self.ledgers.clone())?;
        MetadataFile::new(disk.clone(), new).save(&metadata)
    }

    /// The log checks each entry's log index against the entries before it. That is a second proof for the chain.
    fn write_log(&self, disk: &Arc<dyn Disk>, new: &Path) -> io::Result<()> {
        let options =
            Options { segment_bytes: PIECE_BYTES as u64, prepare: Prepare::Reserve, ..Options::default() };
        let (log, writer) = Log::open_manual(disk.clone(), &new.join(LOG), &options, || ())?;
        let mut queued_bytes = 0;
        for (group, (pool, chain)) in &self.logs {
            let log = log.group(*group);
            if let Some((start, numbering)) = chain.start {
                log.install(start, numbering)?;
                log.purge(start)?;
            }
            for id in &chain.entries {
                let entry = pool.log.entries[id].read()?;
                queued_bytes += entry.encoded_bytes();
                log.append(vec![entry], unchecked())?;
                if queued_bytes >= PIECE_BYTES {
                    queued_bytes = 0;
                    writer.write();
                    writer.sync();
                }
            }
            log.save_committed(pool.committed(chain))?;
        }
        let first = log.group(FIRST_GROUP);
        log.close();
        first.failure().map_or(Ok(()), |cause| Err(io::Error::other(cause)))
    }
}

/// The ledgers of one group, as [`Ledger::joined`] takes them.
type LedgerCopies = Vec<(Ledger, Option<RaftId>)>;

/// The readable ledgers of each group that has any.
fn ledgers_by_group(
    disk: &dyn Disk,
    sources: &[sources::Source],
) -> Result<SmallMap<GroupId, LedgerCopies>, RescueError> {
    let mut read = Vec::new();
    let mut unread = Vec::new();
    for source in sources {
        match directory::skips::read(disk, &source.path) {
            Ok(ledgers) => read.push((source, ledgers)),
            Err(error) => unread.push((source, error)),
        }
    }
    for (source, error) in unread {
        if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) {
            return Err(unusable(&source.path, format!("cannot be used: {error}")));
        }
        // Without any ledger, the replica would apply the skipped records in its log. Another replica has taken part in the same
        // skips. But a directory that was set aside may be older than they are.
        let is_covered = |group: &GroupId| {
            read.iter().any(|(other, _)| {
                other.groups.contains_key(group) && (other.path == other.named || source.path != source.named)
            })
        };
        if let Some(group) = source.groups.keys().find(|group| !is_covered(group)) {
            let reason = format!(
                "has the only list of the skipped records of group {group}, but {error}. Name more directories, or restore a \
                 backup. If you move that file away instead, commands that were reported as skipped may take effect"
            );
            return Err(unusable(&source.path, reason));
        }
    }
    let copies_of = |group: &GroupId| {
        let copies = read.iter().map(|(source, ledgers)| {
            let current = source.groups.get(group).and_then(|holding| holding.disk);
            (ledgers.get(group).cloned().unwrap_or_default(), current.filter(|_| source.path == source.named))
        });
        (*group, copies.collect())
    };
    Ok(read.iter().flat_map(|(_, ledgers)| ledgers.keys()).map(copies_of).collect())
}

fn describe(pool: &Pool, chain: &Chain, has_hole: bool) -> JoinedGroup {
    // Each acknowledged entry was on a majority. So none is missing if the logs of a majority certainly end within this one.
    let ends_within =
        |voter| pool.ends.iter().any(|(disk, last)| is_on_disk(voter, *disk) && *last <= chain.last);
    let is_whole =
        !has_hole && pool.memberships(chain).next().is_some_and(|members| members.is_majority(ends_within));
    let lost_from = (!is_whole).then(|| pool.last_index(chain, pool.committed(chain)) + 1);
    // A snapshot that replaced a log leaves no entries after its hole.
    let has_hole = has_hole || pool.is_purged_after(chain.last);
    JoinedGroup { last_index: Some(pool.last_index(chain, Some(chain.last))), lost_from, has_hole }
}

/// Copies a folder into a directory, durably.
fn copy_folder(disk: &dyn Disk, folder: &Path, dir: &Path) -> io::Result<()> {
    let new = dir.join(folder.file_name().unwrap_or_default());
    aside::create(disk, dir)?;
    disk.create_dir(&new)?;
    disk.list(folder)?.iter().map(|name| folder.join(name)).try_for_each(|path| {
        if disk.list(&path).is_ok() { copy_folder(disk, &path, &new) } else { copy(disk, &path, &new) }
    })
}

/// Copies a file into a directory, durably.
fn copy(disk: &dyn Disk, file: &Path, dir: &Path) -> io::Result<()> {
    aside::create(disk, dir)?;
    let (from, to) = (disk.open(file)?, disk.create(&dir.join(file.file_name().unwrap_or_default()))?);
    let (mut piece, mut at) = (vec![0; PIECE_BYTES], 0);
    while let read @ 1.. = from.read_at(at, &mut piece)? {
        to.write_at(at, &piece[..read])?;
        at += read as u64;
    }
    to.sync_data()?;
    disk.sync_dir(dir)
}

impl fmt::Debug for Join {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Join")
            .field("directory", &self.directory)
            .field("groups", &self.groups)
            .finish_non_exhaustive()
    }
}
