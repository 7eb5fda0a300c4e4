//! `retry`: runs a failed command again in the debugger's own process.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use lovebird_core::format::skip::{KeptRecord, unseal};
use lovebird_core::ports::runtime;
use lovebird_storage::disk::system::create_private_dir;

use super::origin::Origin;

pub(super) fn run(origin: &Origin, path: &Path, out: &mut dyn Write) -> io::Result<()> {
    let archive = origin
        .archive()
        .ok_or_else(|| io::Error::other("`retry` never runs on a node: give --data or --file"))?;
    let record: KeptRecord = fs::read(path).and_then(|bytes| unseal(&bytes)).map_err(|error| {
        io::Error::other(format!(
            "{} is no kept record, such as DIR/skips/group-0-record-17: {error}",
            path.display()
        ))
    })?;
    let scratch = std::env::temp_dir().join(format!("lovebird-retry-{:016x}", runtime::random_u64()));
    create_private_dir(&scratch)?;
    let outcome = archive.retry(&record, &scratch, out);
    fs::remove_dir_all(&scratch)?;
    outcome?.map_err(|failure| io::Error::other(format!("the command fails: {failure}")))
}
