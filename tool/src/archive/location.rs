//! The PLACE of a command line: a folder, or a prefix in an S3 bucket.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_backup::{Folder, Place};
use lovebird_storage::{Disk, ReadOnlyDisk, RealDisk};

use crate::backup_folder::failed;
use crate::failure::Failure;

/// The object with which the tool tries out a place. It stays, so that the trial needs no right to delete.
pub(crate) const NOTICE: &str = "lovebird-archive.txt";
const NOTICE_TEXT: &[u8] = b"`lovebird export --follow` writes this archive. `lovebird backups` lists it.\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location<'a> {
    Local(&'a Path),
    S3 { bucket: &'a str, prefix: &'a str },
}

impl<'a> Location<'a> {
    /// Refuses other URLs, which would otherwise become local folders with odd names.
    pub(crate) fn parse(argument: &'a Path) -> Result<Self, Failure> {
        let url = argument.to_str().and_then(|text| text.split_once(":/"));
        let Some((scheme, rest)) = url.filter(|(scheme, _)| !scheme.contains('/')) else {
            return Ok(Location::Local(argument));
        };
        let rest = rest.strip_prefix('/').unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if scheme != "s3" || bucket.is_empty() || !bucket.chars().all(is_allowed) {
            // The URL may have a password or a signature.
            return Err(Failure::File(
                "cannot use this URL: give a folder, or s3://BUCKET/PREFIX".to_owned(),
            ));
        }
        Ok(Location::S3 { bucket, prefix: prefix.trim_matches('/') })
    }

    /// Opens the place for reading, which also works on a read-only mount.
    pub(crate) fn open(self) -> Result<Arc<dyn Place>, Failure> {
        match self {
            Location::Local(path) => Ok(Arc::new(Folder::new(Arc::new(ReadOnlyDisk), path))),
            #[cfg(feature = "s3")]
            Location::S3 { bucket, prefix } => match super::s3::Bucket::open(bucket, prefix) {
                Ok(bucket) => Ok(Arc::new(bucket)),
                Err(error) => Err(Failure::File(format!("cannot use s3://{bucket}/{prefix}: {error}"))),
            },
            #[cfg(not(feature = "s3"))]
            Location::S3 { bucket, prefix } => Err(Failure::File(format!(
                "cannot use s3://{bucket}/{prefix}: this tool was built without S3; build it with \
                 `cargo build --release -p lovebird-tool --features s3`"
            ))),
        }
    }

    /// Opens the place, and checks that it takes new objects but overwrites none.
    pub(crate) async fn open_for_writing(self) -> Result<Arc<dyn Place>, Failure> {
        let place: Arc<dyn Place> = match self {
            Location::Local(path) => {
                RealDisk.create_dir(path).map_err(failed("create the folder", path))?;
                Arc::new(folder(path))
            }
            Location::S3 { .. } => self.open()?,
        };
        try_out(&*place).await.map_err(|error| Failure::File(format!("cannot write to {place}: {error}")))?;
        Ok(place)
    }
}

/// A folder on this machine.
pub(crate) fn folder(path: &Path) -> Folder {
    Folder::new(Arc::new(RealDisk), path)
}

async fn try_out(place: &dyn Place) -> io::Result<()> {
    place.list("").await?;
    // The second write at the latest must find the object.
    for _ in 0..2 {
        match place.create(NOTICE, Bytes::from_static(NOTICE_TEXT)).await {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return place.read(NOTICE).await.map(drop);
            }
            // A full archive gets room again only if the tool runs, and deletes what has expired.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                return place.read(NOTICE).await.map(drop).map_err(|_| error);
            }
            created => created?,
        }
    }
    Err(io::Error::other(
        "it overwrites objects: use a server that supports conditional writes (If-None-Match)",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_no_folder() {
        let parse = |text| Location::parse(Path::new(text)).ok();
        assert_eq!(parse("s3://b/x/y/"), Some(Location::S3 { bucket: "b", prefix: "x/y" }));
        assert_eq!(parse("s3://b"), Some(Location::S3 { bucket: "b", prefix: "" }));
        for text in ["s3", "/mnt/c:/x", "./s3://b"] {
            assert_eq!(parse(text), Some(Location::Local(Path::new(text))));
        }
        for text in ["s3://", "s3:/b/x", "s3:///x", "s3://a b", "gs://b"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
