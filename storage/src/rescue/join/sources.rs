//! Reads the directories of a join, and those that repairs have set aside in them.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::collections::SmallMap;
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::identity::{GroupId, Identity};
use lovebird_core::ports::metadata_store::Metadata;

use super::chain::{Holding, Snapshot};
use crate::directory::identity::{self, IDENTITY};
use crate::directory::{DataDirectory, LOG, SNAPSHOTS, aside, metadata, receipts, text_file};
use crate::disk::Disk;
use crate::log::salvage::salvage;
use crate::repair::has_data;
use crate::rescue::FIRST_GROUP;
use crate::rescue::error::{RescueError, unusable};
use crate::snapshot::{damage, stored_groups};
use crate::stores;

const RESCUED: &str = "has been rescued already. If you are repeating that rescue, it is done: go on with its next step. Keep \
    the other directories, and leave this one out if their nodes have served since";

/// One directory.
pub(super) struct Source {
    /// The directory that the operator has named, and this one. They differ if this one was set aside.
    pub(super) named: PathBuf,
    pub(super) path: PathBuf,
    /// `None` if the file is damaged.
    pub(super) identity: Option<Identity>,
    pub(super) metadata: Option<Metadata>,
    pub(super) groups: SmallMap<GroupId, Holding>,
}

/// Reads all directories, and checks that they belong to one cluster.
pub(super) fn read_all(disk: &dyn Disk, directories: &[PathBuf]) -> Result<Vec<Source>, RescueError> {
    let (mut sources, mut former) = (Vec::new(), Vec::new());
    for named in directories {
        if aside::has_pending_swap(disk, named) {
            return Err(unusable(named, RESCUED));
        }
        let asides = aside::directories(disk, named).map_err(RescueError::Disk)?;
        match has_data(disk, named).map_err(RescueError::Disk)? {
            true => sources.push(read(disk, named, named)?),
            false if asides.is_empty() => {
                return Err(unusable(
                    named,
                    "does not exist or is not a data directory: name the directory of a survivor",
                ));
            }
            false => {}
        }
        former.extend(asides.iter().rev().filter_map(|path| read(disk, named, path).ok()));
    }
    if let Some(rescued) = only_rescued(&sources, &former) {
        return Err(unusable(&rescued.named, RESCUED));
    }
    let cluster = sources.iter().chain(&former).find_map(Source::cluster);
    // The others are from before an earlier rescue, or may be.
    sources.extend(former.into_iter().filter(|source| source.cluster() == cluster));
    let key = sources.iter().find_map(Source::key);
    let is_foreign =
        |source: &&Source| source.cluster().or(cluster) != cluster || source.key().or(key) != key;
    if let Some(foreign) = sources.iter().find(is_foreign) {
        return Err(unusable(
            &foreign.path,
            "belongs to another cluster than the directories before it: name survivors of one cluster",
        ));
    }
    let witnesses: Vec<Metadata> = sources.iter().filter_map(|source| source.metadata.clone()).collect();
    for Source { identity, metadata, groups, path, .. } in &mut sources {
        let current = identity.as_ref().zip(metadata.as_ref()).filter(|(identity, own)| {
            receipts::shortened_log(disk, path).is_none()
                && !own.is_old_copy
                && !witnesses.iter().any(|witness| witness.is_older_copy(identity.id, &own.runs))
        });
        groups.values_mut().for_each(|holding| holding.disk = current.map(|(identity, _)| identity.id));
    }
    Ok(sources)
}

/// The directory that has left the cluster of all the others through a rescue.
fn only_rescued<'a>(sources: &'a [Source], former: &[Source]) -> Option<&'a Source> {
    sources.iter().find(|source| {
        let mut others =
            sources.iter().filter(|other| other.named != source.named).filter_map(Source::cluster).peekable();
        let has_left = |cluster| {
            source.cluster().is_some_and(|own| own != cluster)
                && former.iter().any(|old| old.named == source.named && old.cluster() == Some(cluster))
        };
        others.peek().is_some() && others.all(has_left)
    })
}

fn read(disk: &dyn Disk, named: &Path, path: &Path) -> Result<Source, RescueError> {
    let unreadable = |error: io::Error| unusable(path, format!("cannot be read: {error}"));
    let is_good =
        |name| Ok(disk.exists(&path.join(name))? && !text_file::is_damaged(disk, &path.join(name))?);
    let identity = is_good(IDENTITY)
        .map_err(unreadable)?
        .then(|| DataDirectory::read_identity(disk, path))
        .transpose()?
        .or_else(|| identity::read_corrected(disk, path));
    let metadata = is_good(metadata::METADATA)
        .and_then(|is_good| is_good.then(|| metadata::read(disk, path)).transpose())
        .map_err(unreadable)?;
    let groups = read_groups(disk, path, metadata.as_ref()).map_err(unreadable)?;
    Ok(Source { named: named.into(), path: path.into(), identity, metadata, groups })
}

fn read_groups(
    disk: &dyn Disk,
    path: &Path,
    metadata: Option<&Metadata>,
) -> io::Result<SmallMap<GroupId, Holding>> {
    let logs = salvage(disk, &path.join(LOG))?.into_iter();
    let mut groups =
        SmallMap::from_iter(logs.map(|(group, log)| (group, Holding { log, ..Holding::default() })));
    for group in stored_groups(disk, &path.join(SNAPSHOTS))? {
        let diverged = metadata.and_then(|metadata| metadata.diverged.get(&group)).map(|(_, index)| *index);
        let files = damage::verify_all(disk, &path.join(SNAPSHOTS), group)?.into_iter();
        let mut stores = stores::StoreCheck::default();
        let files = files.filter(|(path, _)| stores.check(disk, path).is_ok());
        groups.entry(group).or_default().snapshots =
            files.filter_map(|(path, meta)| Some(Snapshot { path, meta: meta.ok()?, diverged })).collect();
    }
    // A group that is not listed has moved away, and is half erased.
    if let Some(Metadata { replicas, directory_index: 2.., .. }) = metadata {
        groups.retain(|group, _| *group <= DIRECTORY_GROUP || replicas.contains_key(group));
    }
    Ok(groups)
}

impl Source {
    pub(super) fn has_lost_its_end(&self, disk: &dyn Disk) -> bool {
        self.groups.values().any(|holding| holding.log.is_cut)
            || receipts::shortened_log(disk, &self.path).is_some()
    }

    fn cluster(&self) -> Option<u64> {
        Some(self.identity.as_ref()?.cluster.0)
    }

    /// The key that tells clusters with the same name apart. It is not certain before the first record.
    fn key(&self) -> Option<u64> {
        let Holding { log, snapshots, .. } = self.groups.get(&FIRST_GROUP)?;
        let has_records = self
            .groups
            .values()
            .flat_map(|group| group.log.entries.values())
            .any(|entry| entry.last_index > 0);
        let of_snapshot = snapshots.last().map(|snapshot| snapshot.meta.version_entry.cluster_key);
        of_snapshot.or(log.key.filter(|_| has_records)).filter(|key| *key != 0)
    }
}
