//! The conformance suite accepts a plain store in one file, and catches each fault that is planted in it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use lovebird::store::conformance::{Subject, run};
use lovebird::store::{Error, Result, Store};

use super::power;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    NoSync,
    NoSyncOfFile,
    NoSyncOfFolder,
    NotesBeforeCommit,
    NotesSavedFirst,
    ViewsNotIsolated,
    ExportOfLastCommit,
    NotesInDescription,
    DamageAsOtherError,
}

/// Set only by tests that have a process of their own.
static FAULT: OnceLock<Fault> = OnceLock::new();

fn has(fault: Fault) -> bool {
    FAULT.get() == Some(&fault)
}

/// The notes have the keys below this one, and the data has the others.
const DATA: u64 = 1 << 63;

type Map = BTreeMap<u64, Vec<u8>>;

fn checksum(bytes: &[u8]) -> [u8; 8] {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(bytes).to_le_bytes()
}

fn encode(map: &Map) -> Vec<u8> {
    let rows =
        map.iter().map(|(key, value)| [&key.to_le_bytes()[..], &value.len().to_le_bytes(), value].concat());
    let rows = rows.collect::<Vec<_>>().concat();
    [&checksum(&rows)[..], &rows].concat()
}

fn decode(bytes: &[u8]) -> Option<Map> {
    let (_, mut rows) = bytes.split_first_chunk().filter(|(sum, rows)| **sum == checksum(rows))?;
    let mut map = Map::new();
    while let Some((key, rest)) = rows.split_first_chunk() {
        let (length, mut rest) = rest.split_first_chunk()?;
        map.insert(u64::from_le_bytes(*key), rest.split_off(..usize::from_le_bytes(*length))?.to_vec());
        rows = rest;
    }
    Some(map)
}

#[derive(Default)]
struct Plain {
    folder: PathBuf,
    committed: Arc<Mutex<Map>>,
}

/// A transaction or a view.
struct Handle {
    own: Map,
    committed: Arc<Mutex<Map>>,
}

impl Handle {
    fn read<T>(&self, read: impl FnOnce(&Map) -> T) -> T {
        if has(Fault::ViewsNotIsolated) { read(&self.committed.lock().unwrap()) } else { read(&self.own) }
    }
}

impl Plain {
    fn save(&self, map: &Map) -> io::Result<()> {
        let sync = |path: &Path, fault| if has(fault) { Ok(()) } else { File::open(path)?.sync_all() };
        let next = self.folder.join("next");
        fs::write(&next, encode(map))?;
        sync(&next, Fault::NoSyncOfFile)?;
        fs::rename(next, self.folder.join("state"))?;
        sync(&self.folder, Fault::NoSyncOfFolder)
    }
}

impl Store for Plain {
    type Transaction = Handle;
    type View = Handle;

    const FORMAT: &'static str = "plain";

    fn open(folder: &Path) -> io::Result<Self> {
        Self::import(folder, &mut &fs::read(folder.join("state")).unwrap_or_else(|_| encode(&Map::new()))[..])
    }

    fn import(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        let kind =
            if has(Fault::DamageAsOtherError) { io::ErrorKind::Other } else { io::ErrorKind::InvalidData };
        Ok(Plain { folder: folder.to_owned(), committed: Arc::new(decode(&bytes).ok_or(kind)?.into()) })
    }

    fn begin(&self) -> io::Result<Handle> {
        self.view()
    }

    fn commit(&self, transaction: Handle) -> io::Result<()> {
        if has(Fault::NotesSavedFirst) {
            let mut half = self.view()?.own;
            half.extend(transaction.own.clone().into_iter().filter(|(key, _)| *key < DATA));
            self.save(&half)?;
            self.save(&transaction.own)?;
        }
        *self.committed.lock().unwrap() = transaction.own;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        if has(Fault::NoSync) { Ok(()) } else { self.save(&self.view()?.own) }
    }

    fn view(&self) -> io::Result<Handle> {
        Ok(Handle { own: self.committed.lock().unwrap().clone(), committed: self.committed.clone() })
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.view()?.read(encode).len() as u64)
    }

    fn export(&self, view: Handle, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&if has(Fault::ExportOfLastCommit) { self.view()? } else { view }.read(encode))
    }

    fn describe(view: &Handle, out: &mut dyn Write) -> io::Result<()> {
        let first = if has(Fault::NotesInDescription) { 0 } else { DATA };
        view.own.range(first..).try_for_each(|row| writeln!(out, "{row:?}"))
    }

    fn check(&mut self) -> io::Result<()> {
        Self::open(&self.folder).map(drop)
    }

    fn put_note(transaction: &mut Handle, key: u64, note: &[u8]) -> io::Result<()> {
        if has(Fault::NotesBeforeCommit) {
            transaction.committed.lock().unwrap().insert(key, note.to_vec());
        }
        transaction.own.insert(key, note.to_vec());
        Ok(())
    }

    fn remove_notes(transaction: &mut Handle, keys: Range<u64>) -> io::Result<()> {
        transaction.own.retain(|key, _| !keys.contains(key));
        Ok(())
    }

    fn note_from(view: &Handle, key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        Ok(view.read(|map| map.range(key..DATA).next().map(|(key, note)| (*key, note.clone()))))
    }

    fn failure_in(_: &Error) -> Option<io::Error> {
        None
    }
}

impl Subject for Plain {
    type Store = Plain;

    fn create(_: &mut Handle) -> Result<()> {
        Ok(())
    }

    fn set(transaction: &mut Handle, key: u32, value: Option<&[u8]>) -> Result<()> {
        let key = DATA + u64::from(key);
        transaction.own.remove(&key);
        transaction.own.extend(value.map(|value| (key, value.to_vec())));
        Ok(())
    }

    fn get(view: &Handle, key: u32) -> Result<Option<Vec<u8>>> {
        Ok(view.read(|map| map.get(&(DATA + u64::from(key))).cloned()))
    }

    fn power_cuts(&self, folder: &Path, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
        power::cuts(folder, visit)
    }
}

#[test]
fn a_plain_store_passes() {
    power::with_cuts(|scratch| run(Plain::default(), scratch));
}

fn is_caught(fault: Fault, check: &str) {
    power::with_cuts(|scratch| {
        FAULT.set(fault).unwrap();
        let panic = std::panic::catch_unwind(|| run(Plain::default(), scratch)).unwrap_err();
        let message = panic.downcast::<String>().unwrap();
        assert!(message.starts_with(&format!("the store fails the check of {check}:")), "{message}");
    });
}

#[test]
fn a_sync_that_does_nothing_is_caught() {
    is_caught(Fault::NoSync, "transactions");
}

#[test]
fn a_file_without_fsync_is_caught() {
    is_caught(Fault::NoSyncOfFile, "power cuts");
}

#[test]
fn a_folder_without_fsync_is_caught() {
    is_caught(Fault::NoSyncOfFolder, "power cuts");
}

#[test]
fn notes_outside_the_transaction_are_caught() {
    is_caught(Fault::NotesBeforeCommit, "transactions");
}

#[test]
fn notes_that_reach_the_disk_before_their_data_are_caught() {
    is_caught(Fault::NotesSavedFirst, "power cuts");
}

#[test]
fn views_without_isolation_are_caught() {
    is_caught(Fault::ViewsNotIsolated, "views");
}

#[test]
fn an_image_that_is_newer_than_its_view_is_caught() {
    is_caught(Fault::ExportOfLastCommit, "images");
}

#[test]
fn notes_in_a_description_are_caught() {
    is_caught(Fault::NotesInDescription, "descriptions");
}

#[test]
fn damage_under_another_name_is_caught() {
    is_caught(Fault::DamageAsOtherError, "damage");
}
