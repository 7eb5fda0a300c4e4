//! The file with the facts that the audit needs after a restart. It is text:
//!
//! ```text
//! lovebird audit 1
//! received 0 00c7d659f86d0818 5100
//! fetched 0 00c7d659f86d0818 5200
//! dispute 0 00c7d659f86d0818 5b3f0a776d1a4e1c 1 9f86d081884c7d65 5312 3 6d1a4e1c5b3f0a77 4800
//! checksum 5a1b0c2d
//! ```
//!
//! Each line begins with a group's id and the incarnation of this node's replica. Incarnations and builds are hexadecimal.
//!
//! | line | further content |
//! |---|---|
//! | `received` | the log index up to which the replica's state may come from another one |
//! | `fetched` | the log index of the last snapshot that the replica has fetched as leader, until the node starts from it |
//! | `dispute` | the build, the other replica, and the log index of the difference. Then each replica, with its last harmless log index |
//!
//! These facts are not in the metadata file, because older builds refuse unknown lines there. They ignore this file, so a rollback works.

use std::io;
use std::path::Path;

use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::metadata_store::{Dispute, Metadata};

use super::text_file::{self, decimal, hexadecimal};
use crate::disk::Disk;

/// Name of the file, and its name while it is written.
pub(crate) const AUDIT: &str = "audit";
pub(super) const AUDIT_NEW: &str = "audit.new";

const TITLE: &str = "lovebird audit 1\n";

/// Adds the facts in the file to `metadata`. The file may be missing.
pub(crate) fn read(disk: &dyn Disk, dir: &Path, metadata: &mut Metadata) -> io::Result<()> {
    let path = dir.join(AUDIT);
    if !disk.exists(&path)? {
        return Ok(());
    }
    let sealed = text_file::read(disk, &path)?;
    let lines = text_file::unseal(&sealed).and_then(|text| text.strip_prefix(TITLE));
    lines.and_then(|lines| lines.lines().try_for_each(|line| read_line(line, metadata))).ok_or_else(|| {
        let text = "is damaged, or a newer build has written it. To start anyway, delete this file. The audit then forgets its \
                    undecided differences, and which snapshots came from other nodes";
        io::Error::new(io::ErrorKind::InvalidData, format!("{} {text}", path.display()))
    })
}

fn read_line(line: &str, metadata: &mut Metadata) -> Option<()> {
    let replica_at = |words: &[&str]| match *words {
        [node, incarnation, index] => {
            Some((RaftId::new(decimal(node)?, hexadecimal(incarnation)?), decimal(index)?))
        }
        _ => None,
    };
    match line.split(' ').collect::<Vec<_>>()[..] {
        [kind @ ("received" | "fetched"), group, incarnation, index] => {
            let notes = if kind == "received" { &mut metadata.received } else { &mut metadata.fetched };
            notes.insert(group.parse().ok()?, (hexadecimal(incarnation)?, decimal(index)?));
        }
        ["dispute", group, incarnation, build, ref rest @ ..] => {
            let (incarnation, build) = (hexadecimal(incarnation)?, hexadecimal(build)?);
            let mut replicas = rest.chunks(3).map(replica_at);
            let (other, index) = replicas.next()??;
            let harmless_until = replicas.collect::<Option<_>>()?;
            let dispute = Dispute { incarnation, build, other, index, harmless_until };
            metadata.disputes.insert(group.parse().ok()?, dispute);
        }
        _ => return None,
    }
    Some(())
}

pub(super) fn is_empty(metadata: &Metadata) -> bool {
    metadata.received.is_empty() && metadata.fetched.is_empty() && metadata.disputes.is_empty()
}

pub(super) fn encode(metadata: &Metadata) -> String {
    let mut text = TITLE.to_owned();
    for (kind, notes) in [("received", &metadata.received), ("fetched", &metadata.fetched)] {
        for (group, (incarnation, index)) in notes {
            text += &format!("{kind} {group} {incarnation:016x} {index}\n");
        }
    }
    for (group, Dispute { incarnation, build, other, index, harmless_until }) in &metadata.disputes {
        text += &format!("dispute {group} {incarnation:016x} {build:016x}");
        for (RaftId { node, incarnation }, index) in [(other, index)].into_iter().chain(harmless_until) {
            text += &format!(" {node} {incarnation:016x} {index}");
        }
        text.push('\n');
    }
    text_file::seal(text)
}
