//! Temporary folders for the stores of replicas.

use std::path::Path;
use std::sync::Once;
use std::time::Duration;
use std::{env, fs, io};

use lovebird_core::ports::store_folders::Scratch;
use lovebird_storage::disk::ScratchFolder;

/// A younger folder may belong to a process in another container, whose id means nothing here.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// A temporary folder for the store of a replica.
pub fn scratch() -> io::Result<Scratch> {
    static TIDIED: Once = Once::new();
    let folder = ScratchFolder::create_fast().map_err(|error| {
        io::Error::new(error.kind(), format!("{} (see TMPDIR): {error}", env::temp_dir().display()))
    })?;
    // The simulator's clock says nothing about the age of a real folder. Only Linux has `/proc`.
    if cfg!(all(target_os = "linux", not(madsim))) {
        TIDIED.call_once(|| folder.as_ref().parent().into_iter().for_each(remove_abandoned));
    }
    Ok(Box::new(folder))
}

/// The stores of a killed test may take memory until the machine restarts.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if is_abandoned(&entry) == Some(true) {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

fn is_abandoned(entry: &fs::DirEntry) -> Option<bool> {
    let name = entry.file_name();
    let (process, _) = name.to_str()?.strip_prefix("lovebird-store-")?.split_once('-')?;
    let process: u32 = process.parse().ok()?;
    let age = entry.metadata().ok()?.modified().ok()?.elapsed().ok()?;
    Some(age > ABANDONED_AFTER && !Path::new(&format!("/proc/{process}")).exists())
}

#[cfg(all(test, target_os = "linux", not(madsim)))]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_old_stores_of_dead_processes_are_removed() -> io::Result<()> {
        let parent = tempfile::tempdir()?;
        let running = format!("lovebird-store-{}-0", std::process::id());
        let folders = [
            ("lovebird-store-999999999-0", SystemTime::UNIX_EPOCH),
            ("lovebird-store-999999999-1", SystemTime::now()),
            (&running, SystemTime::UNIX_EPOCH),
            ("lovebird-store-my-data", SystemTime::UNIX_EPOCH),
        ];
        for (name, time) in folders {
            fs::create_dir(parent.path().join(name))?;
            fs::File::open(parent.path().join(name))?.set_modified(time)?;
        }
        remove_abandoned(parent.path());
        assert_eq!(folders.map(|(name, _)| parent.path().join(name).exists()), [false, true, true, true]);
        Ok(())
    }
}
