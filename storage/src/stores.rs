//! The folders of states on disk: `stores/group-N/` in a data directory.
//!
//! | name | content |
//! |---|---|
//! | `NUMBER-RANDOM/` | a whole store. The one with the highest number counts |
//! | `NUMBER-RANDOM.partial/` | a store that is being created or imported. With `format-NAME`, it is whole, or *sealed* |
//! | `deleted/` | the remains of a store that had to make room for its replacement |
//! | `format-NAME`, in a store | an empty file that names the kind of database |
//! | `unchecked`, `rescued` or `unusable`, in a store | an empty file for a [`Doubt`] |
//! | `export-synced`, in a store of SQLite or redb | the [record of what was synced](synced) |
//! | `only-copy`, in a store | an empty file from an operator: starts and rescues use this store in spite of its damage |
//!
//! No name is used twice. So a replaced database that is still open cannot touch the files of its successor.

mod verify;
pub mod synced;
#[cfg(feature = "redb")]
mod redb_pages;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime;
use lovebird_core::ports::store_folders::{Doubt, Scratch, StoreFolders};
use lovebird_core::service::on_disk::{Contents, contents_of};

pub use self::verify::verify as verify_store;
use crate::directory::{STORES, aside};
use crate::disk::{Disk, ScratchFolder, list_own, read_exact_at};
use crate::snapshot::inspect::{Depth, SnapshotView, State, directory_of, open_file};

const PARTIAL: &str = "partial";
const DELETED: &str = "deleted";
const ONLY_COPY: &str = "only-copy";
const FORMAT_PREFIX: &str = "format-";
const MARKS: [(Doubt, &str); 3] =
    [(Doubt::Unusable, "unusable"), (Doubt::Rescued, "rescued"), (Doubt::Unchecked, "unchecked")];

/// On a simulated disk, this file stands for a store that needs real files: an image, and its CRC-32C.
const IMAGE: &str = "image";

/// The folders of one group.
pub(crate) struct GroupStore {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
}

/// `DATA/stores/group-N` for `DATA/snapshots/group-N`.
pub(crate) fn dir_beside(snapshots: &Path) -> PathBuf {
    data_of(snapshots).join(STORES).join(snapshots.file_name().unwrap_or_default())
}

fn data_of(group_dir: &Path) -> &Path {
    group_dir.ancestors().nth(2).unwrap_or(Path::new(""))
}

/// The folders of a group with their numbers, oldest first. Leaves out what somebody else has put there.
fn folders(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(u32, PathBuf)>> {
    let number = |name: &str| {
        let (number, random) = name.strip_suffix(".partial").unwrap_or(name).split_once('-')?;
        u32::from_str_radix(random, 16).and(number.parse()).ok()
    };
    let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
    Ok(names.iter().filter_map(|name| Some((number(name)?, dir.join(name)))).collect())
}

fn current(disk: &dyn Disk, dir: &Path) -> io::Result<Option<PathBuf>> {
    Ok(folders(disk, dir)?.into_iter().map(|(_, folder)| folder).rfind(|folder| folder.extension().is_none()))
}

/// The unfinished folders with a whole store. After a crash, the newest snapshot may need one of them.
pub(crate) fn sealed(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut sealed = Vec::new();
    for (_, folder) in folders(disk, dir)? {
        if folder.extension().is_some()
            && disk.list(&folder)?.iter().any(|name| name.starts_with(FORMAT_PREFIX))
        {
            sealed.push(folder);
        }
    }
    Ok(sealed)
}

fn doubt(disk: &dyn Disk, folder: &Path) -> io::Result<Doubt> {
    let names = disk.list(folder)?;
    Ok(MARKS
        .iter()
        .find(|(_, mark)| names.iter().any(|name| name == mark))
        .map_or(Doubt::None, |(doubt, _)| *doubt))
}

fn is_only_copy(disk: &dyn Disk, folder: &Path) -> bool {
    // No operator reaches a simulated disk.
    !cfg!(madsim) && !disk.is_simulated() && disk.exists(&folder.join(ONLY_COPY)).unwrap_or(false)
}

fn set_doubt(disk: &dyn Disk, folder: &Path, doubt: Doubt) -> io::Result<()> {
    for (meaning, mark) in MARKS.map(|(meaning, mark)| (meaning, folder.join(mark))) {
        match (meaning == doubt, disk.exists(&mark)?) {
            (true, false) => drop(disk.create(&mark)?),
            (false, true) => disk.remove(&mark)?,
            _ => continue,
        }
        disk.sync_dir(folder)?;
    }
    Ok(())
}

/// Raises the doubt about all stores of a data directory.
pub(crate) fn doubt_all(disk: &dyn Disk, data: &Path, least: Doubt) -> io::Result<()> {
    let stores = data.join(STORES);
    for group in if disk.exists(&stores)? { list_own(disk, &stores)? } else { Vec::new() } {
        if !group.starts_with("group-") {
            continue;
        }
        let dir = stores.join(group);
        for folder in current(disk, &dir)?.into_iter().chain(sealed(disk, &dir)?) {
            if doubt(disk, &folder)? < least || least == Doubt::Rescued && is_only_copy(disk, &folder) {
                set_doubt(disk, &folder, least)?;
            }
        }
    }
    Ok(())
}

/// The store that belongs to a snapshot file in a data directory. `None` if the file holds its whole state.
///
/// # Errors
/// Also fails if that store is missing, or if a node has refused it.
pub(crate) fn needed_by(disk: &dyn Disk, snapshot: &Path) -> io::Result<Option<PathBuf>> {
    if !matches!(contents_of(&open_file(disk, snapshot, Depth::Ends)?)?, Contents::Checkpoint) {
        return Ok(None);
    }
    let dir = dir_beside(snapshot.parent().unwrap_or(snapshot));
    match current(disk, &dir)? {
        Some(folder) if doubt(disk, &folder)? != Doubt::Unusable || is_only_copy(disk, &folder) => {
            Ok(Some(folder))
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "the store in {} is missing or unusable. A starting node copies it from another node. If it is the \
                 only copy, create an empty file `only-copy` beside its database",
                dir.display()
            ),
        )),
    }
}

/// Like [`needed_by`], but also reads the whole store. It reads each store only once, however many snapshots need it.
#[derive(Default)]
pub(crate) struct StoreCheck(BTreeMap<PathBuf, io::Result<()>>);

impl StoreCheck {
    pub(crate) fn check(&mut self, disk: &dyn Disk, snapshot: &Path) -> io::Result<()> {
        let needed = needed_by(disk, snapshot).map_err(|error| self.with_cause(disk, snapshot, error))?;
        let Some(folder) = needed.filter(|folder| !is_only_copy(disk, folder)) else { return Ok(()) };
        // Only the service's own program can tell whether the snapshot belongs to a sealed store instead.
        let sealed = sealed(disk, folder.parent().unwrap_or(&folder))?;
        for folder in sealed.into_iter().chain([folder]) {
            if let Err(error) = self.0.entry(folder).or_insert_with_key(|folder| verify::verify(disk, folder))
            {
                return Err(io::Error::new(error.kind(), error.to_string()));
            }
        }
        Ok(())
    }

    /// Adds the place of the damage to the error about a store that a node has refused.
    fn with_cause(&mut self, disk: &dyn Disk, snapshot: &Path, error: io::Error) -> io::Error {
        let folder = current(disk, &dir_beside(snapshot.parent().unwrap_or(snapshot))).ok().flatten();
        let refused = folder.filter(|folder| doubt(disk, folder).is_ok_and(|doubt| doubt == Doubt::Unusable));
        match refused.map(|folder| self.0.entry(folder).or_insert_with_key(|at| verify::verify(disk, at))) {
            Some(Err(cause)) => io::Error::new(error.kind(), format!("{error}. Its check says: {cause}")),
            _ => error,
        }
    }
}

/// Reads the stores of a data directory that none of these snapshots belongs to, or that count as the only copy.
/// Returns a sentence for each damaged one.
#[doc(hidden)]
pub fn verify_stores_without_snapshot(
    disk: &dyn Disk,
    data: &Path,
    snapshots: &[SnapshotView],
) -> io::Result<Vec<String>> {
    let stores = data.join(STORES);
    let mut checked = BTreeSet::new();
    for view in snapshots.iter().filter(|view| !matches!(view.state, State::Unfinished)) {
        checked.insert(directory_of(view.group));
    }
    let mut findings = Vec::new();
    for group in if disk.exists(&stores)? { list_own(disk, &stores)? } else { Vec::new() } {
        if group.starts_with("group-")
            && let Some(folder) = current(disk, &stores.join(&group))?
            && (!checked.contains(&group) || is_only_copy(disk, &folder))
        {
            match verify::verify(disk, &folder) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => findings.push(error.to_string()),
                result => result?,
            }
        }
    }
    Ok(findings)
}

/// Deletes all stores of a group durably.
pub(crate) fn erase(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(dir)? {
        disk.remove_dir(dir)?;
        disk.sync_dir(&data_of(dir).join(STORES))?;
    }
    Ok(())
}

impl GroupStore {
    /// A final name after those of all other folders.
    fn next_folder(&self) -> io::Result<PathBuf> {
        let number =
            folders(&*self.disk, &self.dir)?.last().map_or(1, |(number, _)| number.saturating_add(1));
        Ok(self.dir.join(format!("{number:06}-{:08x}", runtime::random_u64() as u32)))
    }

    fn remove_unused(&self, spared: Option<&Path>) -> io::Result<()> {
        let (disk, current) = (&*self.disk, self.current()?);
        let remains = self.dir.join(DELETED);
        if disk.exists(&remains)? {
            disk.remove_dir(&remains)?;
            disk.sync_dir(&self.dir)?;
        }
        if current.is_some() {
            // An earlier process may have ended between the rename and its sync.
            disk.sync_dir(&self.dir)?;
            // The export of a store whose folder is gone keeps its copy here.
            let names = if self.is_simulated() { Vec::new() } else { disk.list(&self.dir)? };
            for name in names.iter().filter(|name| name.starts_with("export-")) {
                drop(disk.remove(&self.dir.join(name)));
            }
        }
        for (_, folder) in folders(disk, &self.dir)?
            .iter()
            .filter(|(_, folder)| ![current.as_deref(), spared].contains(&Some(folder)))
        {
            let tidied = match doubt(disk, folder)? {
                Doubt::None if folder.extension().is_some() => self.discard(folder),
                Doubt::None => disk.remove_dir(folder),
                _ => aside::set_file_aside(disk, data_of(&self.dir), folder),
            };
            match tidied {
                // A query may still read a replaced store, and Windows neither moves nor removes an open database.
                Err(error) if cfg!(windows) => {
                    tracing::warn!("an unused store stays until the next start: {error}")
                }
                tidied => tidied?,
            }
        }
        Ok(())
    }
}

impl StoreFolders for GroupStore {
    fn current(&self) -> io::Result<Option<PathBuf>> {
        current(&*self.disk, &self.dir)
    }

    fn begin(&self) -> io::Result<PathBuf> {
        let folder = self.next_folder()?.with_extension(PARTIAL);
        aside::create(&*self.disk, &self.dir)?;
        self.disk.create_dir(&folder).map(|()| folder)
    }

    fn format(&self, folder: &Path) -> io::Result<Option<String>> {
        let names = if self.disk.exists(folder)? { self.disk.list(folder)? } else { Vec::new() };
        Ok(names.iter().find_map(|name| name.strip_prefix(FORMAT_PREFIX)).map(str::to_owned))
    }

    fn seal(&self, unfinished: &Path, format: &str) -> io::Result<()> {
        let mark = unfinished.join(format!("{FORMAT_PREFIX}{format}"));
        if !self.disk.exists(&mark)? {
            // The mark must not become durable before the names of the store's own files.
            self.disk.sync_dir(unfinished)?;
            self.disk.create(&mark)?;
        }
        self.disk.sync_dir(unfinished)
    }

    fn sealed(&self) -> io::Result<Vec<PathBuf>> {
        sealed(&*self.disk, &self.dir)
    }

    fn publish(&self, unfinished: &Path, format: &str) -> io::Result<PathBuf> {
        self.seal(unfinished, format)?;
        let mut folder = unfinished.with_extension("");
        // A repair may have published a store that was begun after this one.
        if self.current()?.is_some_and(|current| current > folder) {
            folder = self.next_folder()?;
        }
        self.disk.relocate(unfinished, &folder).map(|()| folder)
    }

    fn discard(&self, unfinished: &Path) -> io::Result<()> {
        // After a crash, the remains must not count as a whole store.
        if let Some(format) = self.format(unfinished)? {
            self.disk.remove(&unfinished.join(format!("{FORMAT_PREFIX}{format}")))?;
            self.disk.sync_dir(unfinished)?;
        }
        self.disk.remove_dir(unfinished)
    }

    fn delete(&self, current: &Path) -> io::Result<()> {
        // No older store may become the current one.
        self.tidy()?;
        // One atomic step, so that no start takes half a store for a damaged one, and keeps it aside.
        self.disk.relocate(current, &self.dir.join(DELETED))?;
        self.tidy()
    }

    fn bytes(&self, folder: &Path) -> io::Result<u64> {
        let names = self.disk.list(folder)?;
        names.iter().map(|name| filled_bytes(&*self.disk.open(&folder.join(name))?)).sum()
    }

    fn tidy(&self) -> io::Result<()> {
        self.remove_unused(None)
    }

    fn tidy_except(&self, unfinished: &Path) -> io::Result<()> {
        self.remove_unused(Some(unfinished))
    }

    fn doubt(&self, folder: &Path) -> io::Result<Doubt> {
        doubt(&*self.disk, folder)
    }

    fn set_doubt(&self, folder: &Path, doubt: Doubt) -> io::Result<()> {
        set_doubt(&*self.disk, folder, doubt)
    }

    fn is_only_copy(&self, folder: &Path) -> bool {
        is_only_copy(&*self.disk, folder)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(data_of(&self.dir))
    }

    fn is_simulated(&self) -> bool {
        cfg!(madsim) || self.disk.is_simulated()
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(self.disk.clone())
    }

    fn scratch(&self) -> io::Result<Scratch> {
        Ok(Box::new(ScratchFolder::create()?))
    }

    fn save(&self, folder: &Path, image: &[u8]) -> io::Result<()> {
        let new = folder.join(IMAGE).with_extension(PARTIAL);
        if self.disk.exists(&new)? {
            self.disk.remove(&new)?;
        }
        let file = self.disk.create(&new)?;
        file.write_at(0, &[image, &crc32c::crc32c(image).to_le_bytes()].concat())?;
        if !(planted::is(Bug::HalfAnImport) && folder.extension().is_some()) {
            file.sync_data()?;
        }
        self.disk.rename(&new, &folder.join(IMAGE))?;
        self.disk.sync_dir(folder)
    }

    fn load(&self, folder: &Path) -> io::Result<Option<Vec<u8>>> {
        if !self.disk.exists(&folder.join(IMAGE))? {
            return Ok(None);
        }
        let file = self.disk.open(&folder.join(IMAGE))?;
        let mut image = vec![0; file.len()? as usize];
        read_exact_at(&*file, 0, &mut image)?;
        match image.split_off(image.len().saturating_sub(4)) == crc32c::crc32c(&image).to_le_bytes() {
            true => Ok(Some(image)),
            false => Err(io::Error::new(io::ErrorKind::InvalidData, "it does not match its checksum")),
        }
    }
}

/// The length of a file without its holes.
fn filled_bytes(file: &dyn crate::disk::DiskFile) -> io::Result<u64> {
    #[cfg(unix)]
    if let Some(file) = file.of_system() {
        let metadata = file.metadata()?;
        return Ok(metadata.len().min(std::os::unix::fs::MetadataExt::blocks(&metadata) * 512));
    }
    file.len()
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    #[test]
    fn a_sealed_store_outlasts_a_repair_and_then_replaces_its_store() {
        let folders = GroupStore { disk: Arc::new(MemoryDisk::new()), dir: "stores/group-0".into() };
        let streamed = folders.begin().unwrap();
        folders.seal(&streamed, "test").unwrap();
        let repaired = folders.begin().unwrap();
        assert_eq!(folders.sealed().unwrap(), [&*streamed]);
        folders.publish(&repaired, "test").unwrap();
        folders.tidy_except(&streamed).unwrap();

        let published = folders.publish(&streamed, "test").unwrap();
        assert_eq!(folders.current().unwrap(), Some(published));
    }

    #[test]
    #[cfg(all(unix, not(madsim)))]
    fn the_holes_of_a_store_are_no_room_that_its_deletion_frees() {
        let dir = tempfile::tempdir().unwrap();
        let folders = GroupStore { disk: Arc::new(crate::RealDisk), dir: dir.path().to_owned() };
        folders.disk.create(&dir.path().join("state")).unwrap().set_len(64 << 20).unwrap();
        assert!(folders.bytes(dir.path()).unwrap() < 1 << 20);
    }

    #[test]
    fn the_remains_of_a_deleted_store_are_neither_used_nor_set_aside() {
        let folders = GroupStore { disk: Arc::new(MemoryDisk::new()), dir: "stores/group-0".into() };
        let folder = folders.publish(&folders.begin().unwrap(), "test").unwrap();
        folders.set_doubt(&folder, Doubt::Unusable).unwrap();
        // The power fails after the first step of a deletion.
        folders.disk.relocate(&folder, &folders.dir.join(DELETED)).unwrap();
        assert_eq!(folders.current().unwrap(), None);
        assert!(folders.sealed().unwrap().is_empty());

        folders.tidy().unwrap();
        assert!(folders.disk.list(&folders.dir).unwrap().is_empty());
        assert!(!folders.disk.exists(Path::new(aside::ASIDE)).unwrap());
    }
}
