//! The metadata file of a data directory. It contains the facts that a node stores outside its log
//! ([`lovebird_core::ports::metadata_store`]). The file is text:
//!
//! ```text
//! lovebird metadata
//! format 1
//! run 3 9f86d081884c7d65
//! run 4 5b3f0a776d1a4e1c
//! peer 1 00c7d659f86d0818 7 6d1a4e1c5b3f0a77
//! checksum 5a1b0c2d
//! ```
//!
//! | line | content |
//! |---|---|
//! | `run` | number and token of a run (one start of a node from this directory); the oldest run comes first |
//! | `old-copy` | this directory is an older copy, so no node starts from it |
//! | `claim` | the claim that this node has accepted from the founder of the cluster: number of the claim, and incarnation of the founder |
//! | `cluster-key` | the key of the cluster that this node was told to join |
//! | `peer` | the last run that this node has seen of another member: the member's id and incarnation, and the run's number and token |
//! | `directory-index` | the index of the directory of groups from which this node has taken its `replica` lines; missing if it is 0 |
//! | `replica` | a group that this node holds: the group's id, and the incarnation of the node's replica |
//! | `diverged` | a replica that the audit has stopped: the group's id, the replica's incarnation, and the log index of the difference |
//! | `checksum` | CRC-32C of all lines before it |
//!
//! Incarnations, tokens and the checksum are hexadecimal. If the file has an unknown kind of line, a newer build wrote it.
//! So this build refuses the file. Some facts of the audit are in a second file, `audit`.
//!
//! Old builds do not know this file. They ignore it and start from the directory as usual.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::medium::ADVICE;
use lovebird_core::ports::metadata_store::{Claim, Metadata, MetadataStore, Registrations, Run};
use lovebird_core::ports::skip_files::SkipFiles;

use super::audit::{self, AUDIT};
use super::subscribers;
use super::text_file::{self, decimal, hexadecimal};
use crate::disk::Disk;
use crate::sync::lock;

/// Name of the file.
pub(crate) const METADATA: &str = "metadata";
/// Temporary name while the file is written.
pub(crate) const METADATA_NEW: &str = "metadata.new";

const TITLE: &str = "lovebird metadata";
const FORMAT: &str = "format 1";

/// The metadata file of one data directory.
pub struct MetadataFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The text that this handle has made durable, for each file.
    saved: Mutex<SmallMap<&'static str, String>>,
}

impl MetadataFile {
    /// Returns a handle for the metadata file in `dir`. The directory must exist. The first save creates the file.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        MetadataFile { disk, dir: dir.into(), saved: Mutex::default() }
    }

    /// Replaces a file, unless its text is the same as at the last save.
    fn replace(&self, name: &'static str, text: String) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        // After an error, the content of the file is unknown.
        if saved.remove(name).is_none_or(|saved| saved != text) {
            text_file::replace(&*self.disk, &self.dir, name, &text)?;
        }
        saved.insert(name, text);
        Ok(())
    }
}

/// Reads the metadata in `dir`, without the file `audit`. Returns the default if the file does not exist.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Metadata> {
    let path = dir.join(METADATA);
    if !disk.exists(&path)? {
        return Ok(Metadata::default());
    }
    decode(&text_file::read(disk, &path)?).map_err(|reason| {
        lovebird_core::sometimes!("a damaged metadata file is refused");
        io::Error::new(io::ErrorKind::InvalidData, format!("{} {reason}", path.display()))
    })
}

impl MetadataStore for MetadataFile {
    fn skip_files(&self) -> Option<Box<dyn SkipFiles>> {
        Some(Box::new(super::skips::SkipFolder { disk: self.disk.clone(), data: self.dir.clone() }))
    }

    fn load(&self) -> io::Result<Metadata> {
        // If this read finds damage, the next save must write the same text again.
        lock(&self.saved).clear();
        let mut metadata = read(&*self.disk, &self.dir)?;
        audit::read(&*self.disk, &self.dir, &mut metadata)?;
        Ok(metadata)
    }

    fn save(&self, metadata: &Metadata) -> io::Result<()> {
        // No change of a running node touches both files. So a crash between the two writes does no harm.
        self.replace(METADATA, encode(metadata))?;
        if audit::is_empty(metadata) && !self.disk.exists(&self.dir.join(AUDIT))? {
            return Ok(());
        }
        self.replace(AUDIT, audit::encode(metadata))
    }

    fn load_registrations(&self) -> io::Result<Registrations> {
        subscribers::read(&*self.disk, &self.dir)
    }

    fn save_registrations(&self, registrations: &Registrations) -> io::Result<()> {
        subscribers::write(&*self.disk, &self.dir, registrations)
    }

    fn is_declared_real(&self) -> bool {
        super::fork::is_declared_real(&*self.disk, &self.dir)
    }

    fn declare_real(&self) -> io::Result<()> {
        super::fork::declare_real(&*self.disk, &self.dir)
    }
}

fn encode(metadata: &Metadata) -> String {
    let Metadata {
        runs,
        is_old_copy,
        peers,
        cluster_key,
        claim,
        replicas,
        directory_index,
        diverged,
        disputes: _,
        received: _,
        fetched: _,
    } = metadata;
    let mut text = format!("{TITLE}\n{FORMAT}\n");
    let mut line = |line: std::fmt::Arguments<'_>| {
        writeln!(text, "{line}").expect("writing to a string cannot fail");
    };
    for Run { number, token } in runs {
        line(format_args!("run {number} {token:016x}"));
    }
    if *is_old_copy {
        line(format_args!("old-copy"));
    }
    if let Some(Claim { number, incarnation }) = claim {
        line(format_args!("claim {number} {incarnation:016x}"));
    }
    if *cluster_key != 0 {
        line(format_args!("cluster-key {cluster_key:016x}"));
    }
    for (RaftId { node, incarnation }, Run { number, token }) in peers {
        line(format_args!("peer {node} {incarnation:016x} {number} {token:016x}"));
    }
    if *directory_index != 0 {
        line(format_args!("directory-index {directory_index}"));
    }
    for (group, incarnation) in replicas {
        line(format_args!("replica {group} {incarnation:016x}"));
    }
    for (group, (incarnation, index)) in diverged {
        line(format_args!("diverged {group} {incarnation:016x} {index}"));
    }
    text_file::seal(text)
}

/// Decodes metadata. The returned error text does not name the file. The caller puts the file's name before this text.
fn decode(sealed: &str) -> Result<Metadata, String> {
    let damaged = || format!("is damaged. {ADVICE}");
    let text = text_file::unseal(sealed).ok_or_else(damaged)?;
    let mut lines = text.lines();
    if lines.next() != Some(TITLE) {
        return Err(damaged());
    }
    let format = lines.next();
    if format != Some(FORMAT) {
        return Err(format!(
            "has {:?}, but this build knows only {FORMAT:?}: upgrade this node",
            format.unwrap_or("")
        ));
    }
    let mut metadata = Metadata::default();
    for line in lines {
        read_line(line, &mut metadata).ok_or_else(|| {
            format!("has the line {line:?}, which this build does not know: upgrade this node")
        })?;
    }
    Ok(metadata)
}

fn read_line(line: &str, metadata: &mut Metadata) -> Option<()> {
    let words: Vec<&str> = line.split(' ').collect();
    match words[..] {
        ["run", number, token] => metadata.runs.push(run(number, token)?),
        ["old-copy"] => metadata.is_old_copy = true,
        ["cluster-key", key] => metadata.cluster_key = hexadecimal(key)?,
        ["claim", number, incarnation] => {
            metadata.claim = Some(Claim { number: decimal(number)?, incarnation: hexadecimal(incarnation)? });
        }
        ["peer", node, incarnation, number, token] => {
            metadata
                .peers
                .insert(RaftId::new(decimal(node)?, hexadecimal(incarnation)?), run(number, token)?);
        }
        ["directory-index", index] => metadata.directory_index = decimal(index)?,
        ["replica", group, incarnation] => {
            metadata.replicas.insert(group.parse().ok()?, hexadecimal(incarnation)?);
        }
        ["diverged", group, incarnation, index] => {
            metadata.diverged.insert(group.parse().ok()?, (hexadecimal(incarnation)?, decimal(index)?));
        }
        _ => return None,
    }
    Some(())
}

fn run(number: &str, token: &str) -> Option<Run> {
    Some(Run { number: decimal(number)?, token: hexadecimal(token)? })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use lovebird_core::ports::metadata_store::Dispute;

    use super::*;
    use crate::disk::{Fault, MemoryDisk};

    fn metadata() -> Metadata {
        Metadata {
            runs: vec![Run { number: 3, token: 0xfeed }, Run { number: 4, token: 5 }],
            is_old_copy: true,
            peers: BTreeMap::from([
                (RaftId::new(1, 7), Run { number: 1, token: u64::MAX }),
                (RaftId::new(9, u64::MAX), Run { number: 256, token: 0 }),
            ]),
            cluster_key: 0xcafe,
            claim: Some(Claim { number: 2, incarnation: 0xfeed }),
            ..Metadata::default()
        }
    }

    #[test]
    fn groups_have_lines_of_their_own() {
        let replicas = BTreeMap::from([(2, 7), (4097, u64::MAX)]);
        let metadata = Metadata { replicas, directory_index: 12, ..Metadata::default() };
        let lines = "directory-index 12\nreplica 2 0000000000000007\nreplica 4097 ffffffffffffffff\n";
        let text = text_file::seal(format!("{TITLE}\n{FORMAT}\n{lines}"));
        assert_eq!(encode(&metadata), text);
        assert_eq!(decode(&text).unwrap(), metadata);
    }

    #[test]
    fn facts_of_the_audit_have_a_file_of_their_own() {
        let (disk, dir) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir(dir).unwrap();
        let open = || MetadataFile::new(Arc::new(disk.clone()), dir);
        let text = |name| text_file::read(&disk, &dir.join(name)).unwrap();
        let (other, harmless_until) = (RaftId::new(1, 10), [(RaftId::new(3, 11), 48)].into());
        let disputes = [(2, Dispute { incarnation: 7, build: 255, other, index: 53, harmless_until })].into();
        let (received, fetched) = ([(0, (7, 51))].into(), [(0, (7, 52))].into());
        let audited = Metadata { disputes, received, fetched, ..metadata() };
        open().save(&audited).unwrap();
        disk.crash();
        assert_eq!(open().load().unwrap(), audited);
        assert_eq!(text(METADATA), encode(&metadata()), "an older build must be able to read this file");
        let lines = "lovebird audit 1\nreceived 0 0000000000000007 51\nfetched 0 0000000000000007 52\n\
                     dispute 2 0000000000000007 00000000000000ff 1 000000000000000a 53 3 000000000000000b 48\n";
        assert_eq!(text(AUDIT), text_file::seal(lines.to_owned()));
        open().save(&metadata()).unwrap();
        assert_eq!(open().load().unwrap(), metadata());
        text_file::replace(&disk, dir, AUDIT, lines).unwrap();
        assert!(open().load().unwrap_err().to_string().contains("delete this file"));
        assert_eq!(read(&disk, dir).unwrap(), metadata(), "a rescue does not need that file");
    }

    #[test]
    fn a_node_with_the_most_groups_can_read_its_file() {
        let (disk, dir) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir(dir).unwrap();
        let replicas =
            (2..2 + lovebird_core::format::directory::GROUPS_MAX).map(|group| (group, 7)).collect();
        let (file, metadata) = (MetadataFile::new(Arc::new(disk), dir), Metadata { replicas, ..metadata() });
        file.save(&metadata).unwrap();
        assert!(file.load().unwrap() == metadata);
    }

    #[test]
    fn format_stays_as_it_is() {
        let fixture = include_str!("../../tests/fixtures/metadata/v1");
        assert_eq!(encode(&metadata()), fixture);
        assert_eq!(decode(fixture).unwrap(), metadata());
        assert_eq!(decode(&encode(&Metadata::default())).unwrap(), Metadata::default());
    }

    #[test]
    fn damage_is_distinguished_from_a_later_version() {
        let text = encode(&metadata());
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let error = decode(&String::from_utf8_lossy(&bytes)).unwrap_err();
            assert!(error.contains("is damaged"), "after a flip of byte {at}: {error}");
        }
        for later in [format!("{TITLE}\nformat 2\n"), format!("{TITLE}\n{FORMAT}\nmood 3\n")] {
            let error = decode(&text_file::seal(later)).unwrap_err();
            assert!(error.contains("upgrade this node"), "{error}");
        }
    }

    #[test]
    fn metadata_are_saved_as_a_whole_or_not_at_all() {
        let (disk, dir) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir(dir).unwrap();
        let open = || MetadataFile::new(Arc::new(disk.clone()), dir);
        assert_eq!(open().load().unwrap(), Metadata::default());
        open().save(&metadata()).unwrap();
        disk.crash();
        assert_eq!(open().load().unwrap(), metadata());
        disk.fail(Fault::Rename, 1, io::ErrorKind::Other);
        open().save(&Metadata::default()).unwrap_err();
        disk.crash();
        assert_eq!(open().load().unwrap(), metadata());
        open().save(&Metadata::default()).unwrap();
        assert_eq!(open().load().unwrap(), Metadata::default());
    }
}
