//! The file of digests, which one build writes and another one reads.
//!
//! It has [`TITLE`], then blocks, and then four zero bytes. A block is its length in four bytes, little-endian, and a sealed [`Stored`]
//! value. Neither side has more than one block in memory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::skip::{seal, unseal};
use lovebird_core::history::rehearsal::{RecordDigest, StateDigest};
use lovebird_storage::disk::{DiskFile, read_exact_at};
use lovebird_storage::{Disk, ReadOnlyDisk, RealDisk};

use crate::shards::GroupId;

/// The first line of the file. Its number changes if the layout or any digest does.
const TITLE: &[u8] = b"lovebird digests 1\n";
const TITLE_OF_ANY_RELEASE: &[u8] = b"lovebird digests ";

const RECORDS_PER_BLOCK: usize = 16 << 10;
const BLOCK_BYTES_MAX: u32 = 4 << 20;
const LENGTH_BYTES: u64 = 4;

/// The digests of some records of one group, which follow the log index `after`, and of the states among them.
#[derive(Default)]
struct Block {
    group: GroupId,
    label: String,
    after: u64,
    records: Vec<RecordDigest>,
    states: Vec<StateDigest>,
}

/// The fields of a [`Block`].
type Stored = (GroupId, String, u64, Vec<[u32; 3]>, Vec<(u64, u32, u64)>);

impl Block {
    fn last(&self) -> u64 {
        self.after + self.records.len() as u64
    }

    fn encode(&self) -> Vec<u8> {
        let records = self.records.iter().map(|record| [record.input, record.reply, record.events]).collect();
        let states = self.states.iter().map(|state| (state.index, state.version, state.digest)).collect();
        let stored: Stored = (self.group, self.label.clone(), self.after, records, states);
        let sealed = seal(&stored);
        [&(sealed.len() as u32).to_le_bytes()[..], &sealed].concat()
    }

    /// Returns the block and the offset after it. `None` at the end of the file.
    fn read(file: &dyn DiskFile, offset: u64) -> io::Result<Option<(Block, u64)>> {
        let mut length = [0; LENGTH_BYTES as usize];
        read_exact_at(file, offset, &mut length)?;
        let mut sealed = match u32::from_le_bytes(length) {
            0 if offset + LENGTH_BYTES == file.len()? => return Ok(None),
            length => vec![0; length.min(BLOCK_BYTES_MAX) as usize],
        };
        read_exact_at(file, offset + LENGTH_BYTES, &mut sealed)?;
        let (group, label, after, records, states): Stored = unseal(&sealed)?;
        let records = records.into_iter().map(|[input, reply, events]| RecordDigest { input, reply, events });
        let states =
            states.into_iter().map(|(index, version, digest)| StateDigest { index, version, digest });
        let block = Block { group, label, after, records: records.collect(), states: states.collect() };
        Ok(Some((block, offset + LENGTH_BYTES + sealed.len() as u64)))
    }
}

fn cannot(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {verb} {}: {error}", path.display()))
}

/// The first line. `None` if this is no file of digests.
fn title_of(file: &dyn DiskFile) -> io::Result<Option<Vec<u8>>> {
    let mut title = vec![0; TITLE.len()];
    file.read_at(0, &mut title)?;
    Ok(title.starts_with(TITLE_OF_ANY_RELEASE).then_some(title))
}

/// Writes the digests into a temporary file, which gets its name only in [`DigestWriter::finish`]. So a run that fails leaves no digests.
pub(super) struct DigestWriter {
    pub(super) path: PathBuf,
    partial: PathBuf,
    file: Arc<dyn DiskFile>,
    offset: u64,
    block: Option<Block>,
}

impl DigestWriter {
    pub(super) fn create(path: &Path) -> io::Result<DigestWriter> {
        let create = || {
            // A user who swaps two arguments must not overwrite a backup.
            if RealDisk.exists(path)? && title_of(&*ReadOnlyDisk.open(path)?)?.is_none() {
                return Err(io::Error::other("it exists, and holds something other than digests"));
            }
            let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
            let file = RealDisk.create(&partial)?;
            let mut writer = DigestWriter { path: path.to_owned(), partial, file, offset: 0, block: None };
            writer.append(TITLE).map(|()| writer)
        };
        create().map_err(cannot("write", path))
    }

    /// The next records of `group` follow the log index `after`.
    pub(super) fn begin(&mut self, group: GroupId, label: &str, after: u64) -> io::Result<()> {
        self.flush()?;
        self.block = Some(Block { group, label: label.to_owned(), after, ..Block::default() });
        Ok(())
    }

    pub(super) fn add_record(&mut self, record: RecordDigest) -> io::Result<()> {
        let block = self.block();
        if block.records.len() == RECORDS_PER_BLOCK {
            let (group, label, after) = (block.group, block.label.clone(), block.last());
            self.begin(group, &label, after)?;
        }
        self.block().records.push(record);
        Ok(())
    }

    pub(super) fn add_state(&mut self, state: StateDigest) {
        let states = &mut self.block().states;
        if states.last() != Some(&state) {
            states.push(state);
        }
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.flush()?;
        let ended = self.append(&[0; LENGTH_BYTES as usize]).and_then(|()| self.file.sync_data());
        let named = ended.and_then(|()| RealDisk.rename(&self.partial, &self.path));
        let folder = self.path.parent().unwrap_or(Path::new(""));
        named.and_then(|()| RealDisk.sync_dir(folder)).map_err(cannot("write", &self.path))
    }

    fn block(&mut self) -> &mut Block {
        self.block.as_mut().expect("a group has begun")
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some(block) = self.block.take() else { return Ok(()) };
        self.append(&block.encode()).map_err(cannot("write", &self.path))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

impl Drop for DigestWriter {
    fn drop(&mut self) {
        // After `finish`, there is no such file.
        let _ = RealDisk.remove(&self.partial);
    }
}

/// What a file has of one group, and how much of that was asked for.
#[derive(Default)]
pub(super) struct Coverage {
    pub(super) label: String,
    pub(super) records: u64,
    pub(super) read_records: u64,
    /// The log index of its last record.
    pub(super) last: u64,
    /// The last state of the group, and whether it was asked for.
    pub(super) last_state: Option<StateDigest>,
    pub(super) has_read_last_state: bool,
}

pub(super) struct DigestReader {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// The offset of each block, by its group and its `after`.
    offsets: BTreeMap<(GroupId, u64), u64>,
    block: Option<Block>,
    pub(super) groups: BTreeMap<GroupId, Coverage>,
}

impl DigestReader {
    /// Verifies the whole file.
    pub(super) fn open(path: &Path) -> io::Result<DigestReader> {
        let refuse = |reason: &str| io::Error::other(format!("{} {reason}", path.display()));
        let file = ReadOnlyDisk.open(path).map_err(cannot("read", path))?;
        match title_of(&*file).map_err(cannot("read", path))? {
            Some(title) if title == TITLE => {}
            Some(_) => {
                return Err(refuse("has the digests of another release of Lovebird: write them again"));
            }
            None => return Err(refuse("has no digests: write them with --write-digests")),
        }
        let damaged = |error| refuse(&format!("is incomplete or damaged ({error}): write the digests again"));
        let (mut offsets, mut groups) = (BTreeMap::new(), BTreeMap::<GroupId, Coverage>::new());
        let mut offset = TITLE.len() as u64;
        while let Some((block, next)) = Block::read(&*file, offset).map_err(damaged)? {
            offsets.insert((block.group, block.after), offset);
            let coverage = groups.entry(block.group).or_default();
            coverage.records += block.records.len() as u64;
            coverage.last = block.last();
            coverage.last_state = block.states.last().copied().or(coverage.last_state);
            coverage.label = block.label;
            offset = next;
        }
        Ok(DigestReader { path: path.to_owned(), file, offsets, block: None, groups })
    }

    /// The digest of a record, if the file has it.
    pub(super) fn record(&mut self, group: GroupId, index: u64) -> io::Result<Option<RecordDigest>> {
        let has_it = |block: &Block| block.group == group && block.after < index && index <= block.last();
        if !self.block.as_ref().is_some_and(has_it) {
            self.load(group, index - 1)?;
        }
        let Some(block) = self.block.as_ref().filter(|block| has_it(block)) else { return Ok(None) };
        self.groups.entry(group).or_default().read_records += 1;
        Ok(Some(block.records[(index - block.after - 1) as usize]))
    }

    /// Loads the block in which the records after the log index `after` begin. Call this before you ask for the first state of a stretch.
    /// Any other state is in the block of its record.
    pub(super) fn load(&mut self, group: GroupId, after: u64) -> io::Result<()> {
        let Some((key, offset)) = self.offsets.range((group, 0)..=(group, after)).next_back() else {
            return Ok(());
        };
        if self.block.as_ref().is_none_or(|block| (block.group, block.after) != *key) {
            let read = Block::read(&*self.file, *offset).map_err(cannot("read", &self.path))?;
            self.block = read.map(|(block, _)| block);
        }
        Ok(())
    }

    /// The digest of a state, if the file has it.
    pub(super) fn state(&mut self, group: GroupId, index: u64, version: u32) -> Option<StateDigest> {
        let states = &self.block.as_ref().filter(|block| block.group == group)?.states;
        let state =
            states[states.binary_search_by_key(&(index, version), |it| (it.index, it.version)).ok()?];
        let coverage = self.groups.entry(group).or_default();
        coverage.has_read_last_state |= coverage.last_state == Some(state);
        Some(state)
    }
}
