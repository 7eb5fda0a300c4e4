//! Reads a backup or an archive as *stretches*, each with a state and the records after it. A backup is one stretch. An archive has one for
//! each time that it has stored new snapshots.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub(super) use lovebird_backup::Stretch;
use lovebird_backup::{Folder, Stretches, Until, find, timelines};
use lovebird_storage::disk::ScratchFolder;
use lovebird_storage::{Disk, ReadOnlyDisk, RealDisk};
use tokio::runtime::{Builder, Runtime};

use super::scratch_folder;

pub(super) enum Source {
    Backup(Option<Stretch>),
    Archive(Box<Archive>),
}

pub(super) struct Archive {
    runtime: Runtime,
    stretches: Stretches,
    earlier_timelines: Vec<String>,
    scratch: ScratchFolder,
}

impl Source {
    pub(super) fn open(path: &Path) -> io::Result<Source> {
        let refuse = |reason: &str| Err(io::Error::other(format!("{} {reason}", path.display())));
        let backup = |groups| Ok(Source::Backup(Some(Stretch { groups, is_last: true })));
        if path.to_string_lossy().contains("://") {
            return refuse(
                "is no folder: copy the archive into one, because a rehearsal opens no connection",
            );
        }
        if !ReadOnlyDisk.exists(path)? {
            return refuse("does not exist");
        }
        if !path.is_dir() {
            return backup([(0, (path.to_owned(), None))].into());
        }

        let names = ReadOnlyDisk.list(path)?;
        let group = |name: &str| name.strip_prefix("group-")?.strip_suffix(".snapshot")?.parse().ok();
        let files = names.iter().filter_map(|name| Some((group(name)?, (path.join(name), None))));
        let groups: BTreeMap<_, _> = files.collect();
        if !groups.is_empty() {
            let lacks_directory = !groups.contains_key(&1) && groups.keys().any(|group| *group > 1);
            if !groups.contains_key(&0) || lacks_directory {
                return refuse("is an incomplete backup: it lacks group-0.snapshot or group-1.snapshot");
            }
            return backup(groups);
        }

        let runtime = Builder::new_current_thread().enable_all().build()?;
        let place = Arc::new(Folder::new(Arc::new(ReadOnlyDisk), path));
        if runtime.block_on(timelines(place.clone())).map_err(io::Error::other)?.is_empty() {
            return refuse(match names.iter().any(|name| name == "identity") {
                true => "is a data directory: make a backup with `lovebird export`, and name that",
                false => "is neither a backup nor an archive. If it holds backups, name one of them",
            });
        }
        let last = runtime.block_on(find(place, Until::Last)).map_err(io::Error::other)?;
        let earlier_timelines = last.earlier_timelines().to_vec();
        let stretches = runtime.block_on(last.stretches()).map_err(io::Error::other)?;
        Ok(Source::Archive(Box::new(Archive {
            runtime,
            stretches,
            earlier_timelines,
            scratch: scratch_folder()?,
        })))
    }

    /// The timelines of the clusters from which this one was restored.
    pub(super) fn earlier_timelines(&self) -> &[String] {
        match self {
            Source::Backup(_) => &[],
            Source::Archive(archive) => &archive.earlier_timelines,
        }
    }

    /// Returns the next stretch, and deletes the temporary files of the one before. The result may lack the groups whose label is not
    /// wanted.
    pub(super) fn next(&mut self, is_wanted: &dyn Fn(&str) -> bool) -> io::Result<Option<Stretch>> {
        let Archive { runtime, stretches, scratch, .. } = match self {
            Source::Backup(stretch) => return Ok(stretch.take()),
            Source::Archive(archive) => &mut **archive,
        };
        let folder = Folder::new(Arc::new(RealDisk), scratch.as_ref());
        runtime.block_on(stretches.fetch_next(&folder, is_wanted)).map_err(io::Error::other)
    }
}
