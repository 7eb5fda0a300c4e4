//! `unpack`: takes the export of a store out of a backup.

use std::io::{self, Read};
use std::path::Path;

use lovebird_core::service::on_disk::Contents;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::snapshot::rewrite;
use serde_json::json;

use crate::failure::Failure;
use crate::output::Answer;
use crate::partial_file::{IfExists, PartialFile};

pub(super) fn run(file: &Path, database: &Path, force: bool) -> Result<Answer, Failure> {
    let refused = |reason: &str| Failure::File(format!("cannot unpack {}: {reason}", file.display()));
    let unreadable = |error: io::Error| refused(&error.to_string());
    if file.is_dir() {
        return Err(refused("it is a folder: name the file of one group in it"));
    }
    if database.canonicalize().is_ok_and(|database| file.canonicalize().is_ok_and(|file| file == database)) {
        return Err(refused("the database would replace the backup: choose another name"));
    }
    let (format, mut image, index) = match rewrite::contents(&ReadOnlyDisk, file).map_err(unreadable)? {
        (Contents::Image(format, image), index) => (format, image, index),
        (Contents::State, _) => return Err(refused("its service has its state in memory, and no database")),
        (Contents::Checkpoint, _) => {
            return Err(refused("it has no data: name a file that `lovebird export` has written"));
        }
    };
    let mut out = PartialFile::new(database, if force { IfExists::Replace } else { IfExists::Refuse })?;
    let mut piece = vec![0; 1 << 20];
    while let read @ 1.. = image.read(&mut piece).map_err(unreadable)? {
        out.write(&piece[..read])?;
    }
    out.finish()?;
    Ok(Answer {
        text: format!("wrote {}: the image of the store ({format}) at log index {index}", database.display()),
        json: json!({ "done": "unpack", "file": database.display().to_string(), "format": format, "index": index }),
    })
}
