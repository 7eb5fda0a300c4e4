//! Power cuts that lose what a store has not synced. `power.c` records the syncs.
//!
//! The power fails just before each sync, and now. Of the unsynced names and bytes, a cut keeps none, all, only each file's first sector,
//! or random sectors.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use lovebird_tests::harness::soak::{Rng, setting};
use lovebird_tests::own_process;

const SECTOR_BYTES: usize = 512;

static FOLDERS: Mutex<BTreeMap<PathBuf, Files>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Files {
    inodes: BTreeMap<String, u64>,
    contents: BTreeMap<u64, Vec<u8>>,
}

/// Runs a test in a process where [`cuts`] works, and gives it an empty folder.
pub fn with_cuts(test: impl FnOnce(&Path)) {
    own_process::with_shim("extended/processes/on_disk/power.c", || {
        test(tempfile::tempdir().unwrap().path())
    });
}

/// Implements `Subject::power_cuts`.
pub fn cuts(folder: &Path, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
    let mut folders = FOLDERS.lock().unwrap();
    let (durable, records) = (folders.entry(folder.to_owned()).or_default(), folder.with_extension("syncs"));
    fs::create_dir_all(&records)?;
    for (name, record) in list(&records)? {
        let mut written = Files::read(&record, |name, _| {
            name.split_once('-').map(|(inode, name)| (name.to_owned(), inode.parse().unwrap())).unwrap()
        })?;
        durable.cut(&written, visit)?;
        let synced: u64 = name.split_once('-').unwrap().1.parse().unwrap();
        durable.contents.extend(written.contents.remove_entry(&synced));
        if synced == folder.metadata()?.ino() {
            durable.inodes = written.inodes;
        }
        fs::remove_dir_all(record)?;
    }
    durable.cut(&Files::read(folder, |name, inode| (name.to_owned(), inode))?, visit)
}

fn list(folder: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    fs::read_dir(folder)?
        .map(|entry| entry.map(|entry| (entry.file_name().into_string().unwrap(), entry.path())))
        .collect()
}

impl Files {
    fn read(folder: &Path, identify: fn(&str, u64) -> (String, u64)) -> io::Result<Files> {
        let mut files = Files::default();
        for (name, path) in list(folder)? {
            let (name, inode) = identify(&name, path.metadata()?.ino());
            files.inodes.insert(name, inode);
            files.contents.insert(inode, fs::read(path)?);
        }
        Ok(files)
    }

    fn content(&self, inode: u64) -> Vec<u8> {
        self.contents.get(&inode).cloned().unwrap_or_default()
    }

    /// `self` is what the disk has for certain.
    fn cut(&self, written: &Files, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
        let mixed = |inode, survives: &mut dyn FnMut(usize) -> bool| {
            let (mut bytes, new) = (self.content(inode), written.content(inode));
            bytes.extend_from_slice(&vec![0; new.len().saturating_sub(bytes.len())]);
            for (sector, new) in new.chunks(SECTOR_BYTES).enumerate().filter(|(sector, _)| survives(*sector))
            {
                bytes[sector * SECTOR_BYTES..][..new.len()].copy_from_slice(new);
            }
            bytes
        };
        let mut seen = Vec::new();
        let mut leave = |names: &Files, content: &mut dyn FnMut(u64) -> Vec<u8>| {
            let files: Vec<_> =
                names.inodes.iter().map(|(name, inode)| (name.clone(), content(*inode))).collect();
            if !seen.contains(&files) {
                let remains = tempfile::tempdir()?;
                files.iter().try_for_each(|(name, bytes)| fs::write(remains.path().join(name), bytes))?;
                visit(remains.path());
                seen.push(files);
            }
            Ok(())
        };
        let mut random = Rng(setting("LOVEBIRD_SEED").unwrap_or(1));
        leave(self, &mut |inode| self.content(inode))?;
        leave(written, &mut |inode| written.content(inode))?;
        leave(written, &mut |inode| mixed(inode, &mut |sector| sector == 0))?;
        leave(written, &mut |inode| mixed(inode, &mut |_| random.below(4) > 0))
    }
}
