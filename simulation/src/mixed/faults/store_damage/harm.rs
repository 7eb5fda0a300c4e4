//! What can happen to the files of a store. No choice depends on their content, because SQLite's salts differ between
//! two runs of one seed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use lovebird_storage::disk::SECTOR_BYTES;
use lovebird_storage::synced::sqlite::WAL;
use lovebird_storage::{Disk, MemoryDisk};

use crate::plan::Rng;

const WAL_HEADER_BYTES: usize = 32;
const FRAME_BYTES: usize = 24 + 4096;

/// A copy of the files in a folder.
pub(super) struct Files(BTreeMap<String, Vec<u8>>);

impl Files {
    pub(super) fn of(disk: &MemoryDisk, folder: &Path) -> Files {
        let names = disk.list(folder).unwrap_or_default();
        Files(
            names
                .into_iter()
                .filter_map(|name| Some((name.clone(), read(disk, &folder.join(name))?)))
                .collect(),
        )
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    Sector(SectorHarm, Aim),
    MissingFile,
    ShortFile,
    OlderFile,
    OlderStore,
    ForeignStore,
    MissingStore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SectorHarm {
    FlippedBit,
    Zeros,
    /// It gets the content of another sector of its file.
    Misdirected,
    Unreadable,
}

/// Which sectors can be hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    /// Each file is equally likely, and so is each sector in it.
    Any,
    /// The first one of a file.
    Header,
    /// The last frames of the write-ahead log, if the store has one.
    NewestFrames,
}

impl Harm {
    /// Chooses a harm at random. Unless `is_down`, it hits only a sector, because a running node keeps its open files.
    pub(super) fn draw(is_down: bool, prefers_journal: bool, rng: &mut Rng) -> Harm {
        use {Harm::*, SectorHarm::*};
        let harm = *rng.one_of(&[FlippedBit, FlippedBit, FlippedBit, Zeros, Misdirected, Unreadable]);
        match rng.below(8) {
            0..5 if prefers_journal => Sector(harm, Aim::NewestFrames),
            5.. if is_down => {
                *rng.one_of(&[MissingFile, ShortFile, OlderFile, OlderStore, ForeignStore, MissingStore])
            }
            _ => Sector(harm, *rng.one_of(&[Aim::Any, Aim::Any, Aim::Header, Aim::NewestFrames])),
        }
    }

    pub(super) fn kind(self) -> &'static str {
        match self {
            Harm::Sector(SectorHarm::FlippedBit, _) => "stores with a flipped bit",
            Harm::Sector(SectorHarm::Zeros, _) => "stores with a sector of zeros",
            Harm::Sector(SectorHarm::Misdirected, _) => "stores with a misdirected sector",
            Harm::Sector(SectorHarm::Unreadable, _) => "stores with an unreadable sector",
            Harm::MissingFile => "stores that lack a file",
            Harm::ShortFile => "stores with a file that is cut short",
            Harm::OlderFile => "stores with an older file",
            Harm::OlderStore => "stores from an earlier time",
            Harm::ForeignStore => "stores of another group",
            Harm::MissingStore => "stores that are missing",
        }
    }

    /// Whether a check of the store's folder alone can detect this harm. Only the log shows that an intact store is the wrong one.
    pub(super) fn shows_in(self, disk: &MemoryDisk, folder: &Path) -> bool {
        !matches!(self, Harm::OlderStore | Harm::ForeignStore)
            && disk.list(folder).is_ok_and(|it| !it.is_empty())
    }

    /// Harms the store in `folder`, and describes what was hit. `older` is an earlier copy of the store, and `foreign` another group's.
    pub(super) fn inflict(
        self,
        disk: &MemoryDisk,
        folder: &Path,
        older: &Files,
        foreign: Option<&Files>,
        rng: &mut Rng,
    ) -> io::Result<String> {
        let names = disk.list(folder)?;
        let has_sectors = |name: &&String| !disk.settled_sectors(&folder.join(name)).is_empty();
        let hittable: Vec<&String> =
            names.iter().filter(|name| self == Harm::MissingFile || has_sectors(name)).collect();
        if hittable.is_empty() {
            return Ok("nothing".to_owned());
        }
        let mut name = rng.one_of(&hittable).as_str();
        if matches!(self, Harm::Sector(_, Aim::NewestFrames)) && hittable.iter().any(|name| *name == WAL) {
            name = WAL;
        }
        let path = folder.join(name);
        match self {
            Harm::Sector(harm, aim) => return Ok(harm.inflict(disk, &path, aim, rng)),
            Harm::MissingFile => disk.remove(&path)?,
            Harm::ShortFile => {
                let file = disk.open(&path)?;
                file.set_len(rng.below(2) * rng.below(file.len()?))?;
                file.sync_data()?;
            }
            Harm::OlderFile => older.0.get(name).map_or(Ok(()), |bytes| replace(disk, &path, bytes))?,
            Harm::OlderStore | Harm::ForeignStore => {
                let files = foreign.filter(|_| self == Harm::ForeignStore).unwrap_or(older);
                names.iter().try_for_each(|name| disk.remove(&folder.join(name)))?;
                files.0.iter().try_for_each(|(name, bytes)| replace(disk, &folder.join(name), bytes))?;
            }
            Harm::MissingStore => {
                disk.remove_dir(folder)?;
                disk.sync_dir(folder.parent().unwrap_or(folder))?;
                return Ok(folder.display().to_string());
            }
        }
        disk.sync_dir(folder).map(|()| path.display().to_string())
    }
}

impl SectorHarm {
    fn inflict(self, disk: &MemoryDisk, path: &Path, aim: Aim, rng: &mut Rng) -> String {
        let all = disk.settled_sectors(path);
        let content = read(disk, path).unwrap_or_default();
        let end = end_of_frames(&content) as u64;
        let is_aimed = |offset: &u64| match aim {
            Aim::Any => true,
            Aim::Header => *offset == 0,
            Aim::NewestFrames => (end.saturating_sub(4 * FRAME_BYTES as u64)..end).contains(offset),
        };
        let aimed: Vec<u64> = all.iter().copied().filter(is_aimed).collect();
        let offset = *rng.one_of(if aimed.is_empty() { &all } else { &aimed });
        let source = *rng.one_of(&all) as usize;
        // Headers and small files have their content at the beginning of a sector.
        let reach = *rng.one_of(&[32, 320, SECTOR_BYTES as u64]);
        let bit = rng.below(8 * reach) as usize;
        match self {
            SectorHarm::FlippedBit => {
                disk.damage_sector(path, offset, |sector| sector[bit / 8] ^= 1 << (bit % 8))
            }
            SectorHarm::Zeros => disk.damage_sector(path, offset, |sector| sector.fill(0)),
            SectorHarm::Misdirected => disk.damage_sector(path, offset, |sector| {
                sector.iter_mut().zip(content.iter().skip(source)).for_each(|(own, other)| *own = *other);
            }),
            SectorHarm::Unreadable => disk.make_unreadable(path, offset),
        }
        format!("{} at byte {offset}", path.display())
    }
}

/// The offset at which the current frames of a write-ahead log end. Frames from an earlier use have another salt than its header.
fn end_of_frames(wal: &[u8]) -> usize {
    let frames = wal.get(WAL_HEADER_BYTES..).unwrap_or_default().as_chunks::<FRAME_BYTES>().0.iter();
    WAL_HEADER_BYTES + FRAME_BYTES * frames.take_while(|frame| frame[8..16] == wal[16..24]).count()
}

fn read(disk: &MemoryDisk, path: &Path) -> Option<Vec<u8>> {
    let file = disk.open(path).ok()?;
    let mut bytes = vec![0; file.len().ok()? as usize];
    file.read_at(0, &mut bytes).ok().map(|_| bytes)
}

fn replace(disk: &MemoryDisk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    if disk.exists(path)? {
        disk.remove(path)?;
    }
    let file = disk.create(path)?;
    file.write_at(0, bytes)?;
    file.sync_data()
}
