//! The identity file of a data directory. The file says which cluster and which node the directory belongs to. The file is text:
//!
//! ```text
//! lovebird data directory
//! format 1
//! cluster 6d1a4e1c5b3f0a77
//! name arithmetic
//! members 1 2 3
//! node 1
//! incarnation 9f86d081884c7d65
//! starts 4
//! checksum 5a1b0c2d
//! ```
//!
//! | line | content | |
//! |---|---|---|
//! | `format` | 1, or 2 if `unfinished` follows | |
//! | `unfinished` | an unfinished task: `rescue` and the new id of the cluster, or `import` | only in format 2 |
//! | `cluster` | the cluster's id | hexadecimal |
//! | `name` | the cluster's name | |
//! | `members` | the initial members | |
//! | `node` | the node | |
//! | `incarnation` | the incarnation of the directory | hexadecimal |
//! | `model` | `primary-backup` | this line exists only in the primary-backup model |
//! | `starts` | number of times that a node has started from the directory; a rescue replaces this number by a random one | |
//! | `checksum` | CRC-32C of all lines before it | hexadecimal |
//!
//! At first, a cluster's id is computed from its name and its initial members. If a cluster was rescued or was created from a snapshot, it
//! has a random id. So every id is valid.
//!
//! The file has format 2 during a rescue, and during an import from a snapshot ([`crate::rescue`]). After the rescue or the import, the
//! file gets format 1 again. As long as the file has format 2, the directory is incomplete, and no node starts from it. Older builds do not
//! start from it either, because they do not know format 2.
//!
//! To change the file, a node writes a new file `identity.new`, syncs it and renames it. So the file `identity` is always complete.

use std::path::Path;
use std::{fmt, io};

use lovebird_core::error::StartError;
use lovebird_core::format::identity::{ClusterId, Identity, NodeId, RaftId};
use lovebird_core::ports::medium::ADVICE;
use lovebird_core::service::Model;

use super::text_file;
use crate::disk::Disk;

/// Name of the file.
pub(crate) const IDENTITY: &str = "identity";
/// Temporary name while the file is written.
pub(crate) const IDENTITY_NEW: &str = "identity.new";

const TITLE: &str = "lovebird data directory";
/// Format of a finished directory.
const FORMAT: u32 = 1;
/// Format of a directory with an unfinished task.
const FORMAT_UNFINISHED: u32 = 2;

/// Why an identity file cannot be read.
#[derive(Debug)]
enum Unreadable {
    Damaged,
    /// The file seems to come from another program or a newer build. In a message, this text follows the
    /// directory's name.
    Unknown(String),
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unreadable::Damaged => "has a damaged identity file",
            Unreadable::Unknown(text) => text,
        })
    }
}

/// A task that was started for the directory and is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnfinishedTask {
    /// A rescue, which gives the cluster this new id and makes the node its only member.
    Rescue(ClusterId),
    /// An import from a snapshot.
    Import,
}

/// Content of an identity file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdentityFile {
    pub(crate) identity: Identity,
    pub(crate) unfinished: Option<UnfinishedTask>,
}

impl IdentityFile {
    /// Returns the identity. Fails if a task is unfinished, because a node can start only from a finished directory.
    pub(crate) fn finished(self, path: &Path) -> Result<Identity, StartError> {
        let reason = match self.unfinished {
            None => return Ok(self.identity),
            Some(UnfinishedTask::Rescue(_)) => "has an unfinished rescue: run the rescue again",
            Some(UnfinishedTask::Import) => {
                "has an unfinished import of a snapshot: run the import again, or delete the directory"
            }
        };
        Err(foreign(path, reason))
    }
}

pub(crate) fn foreign(path: &Path, reason: impl Into<String>) -> StartError {
    StartError::Foreign { directory: path.display().to_string(), reason: reason.into() }
}

/// Replaces the identity of the directory at `path`. The change is atomic, and it is durable when this function returns.
pub(crate) fn write(disk: &dyn Disk, path: &Path, identity_file: &IdentityFile) -> io::Result<()> {
    text_file::replace(disk, path, IDENTITY, &encode(identity_file))
}

/// Reads the identity of the directory at `path`.
pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Result<IdentityFile, StartError> {
    let text = text_file::read(disk, &path.join(IDENTITY)).map_err(StartError::Storage)?;
    decode(&text).map_err(|reason| {
        lovebird_core::sometimes!("a damaged identity file is refused");
        // Damage can also hit the title or the format. A log shows that a node has used the directory.
        let may_be_damage =
            text_file::unseal(&text).is_none() && disk.exists(&path.join(super::LOG)).unwrap_or(false);
        match reason {
            Unreadable::Damaged => foreign(path, format!("{reason}. {ADVICE}")),
            Unreadable::Unknown(text) if may_be_damage => {
                foreign(path, format!("{text}. Or the file is damaged. {ADVICE}"))
            }
            Unreadable::Unknown(text) => foreign(path, text),
        }
    })
}

/// Reads a file in which one bit has flipped. In so short a file, the checksum tells which one.
pub(crate) fn read_corrected(disk: &dyn Disk, path: &Path) -> Option<Identity> {
    let mut bytes = [0; 1024];
    let length = disk.open(&path.join(IDENTITY)).ok()?.read_at(0, &mut bytes).ok()?;
    (0..8 * length).find_map(|bit| {
        let mut flipped = bytes;
        flipped[bit / 8] ^= 1 << (bit % 8);
        decode(str::from_utf8(&flipped[..length]).ok()?).ok()?.finished(path).ok()
    })
}

fn encode(identity_file: &IdentityFile) -> String {
    let IdentityFile { identity, unfinished } = identity_file;
    let (format, unfinished) = match unfinished {
        None => (FORMAT, String::new()),
        Some(UnfinishedTask::Rescue(cluster)) => {
            (FORMAT_UNFINISHED, format!("unfinished rescue {cluster}\n"))
        }
        Some(UnfinishedTask::Import) => (FORMAT_UNFINISHED, "unfinished import\n".to_owned()),
    };
    let members: Vec<String> = identity.initial_members.iter().map(NodeId::to_string).collect();
    let model = match identity.model {
        // Old builds had only the state machine model, so their files have no `model` line. For this model, new files have no `model` line
        // either.
        Model::StateMachine => String::new(),
        Model::PrimaryBackup => format!("model {}\n", identity.model),
    };
    text_file::seal(format!(
        "{TITLE}\nformat {format}\n{unfinished}cluster {}\nname {}\nmembers {}\nnode {}\nincarnation {:016x}\n{model}starts {}\n",
        identity.cluster,
        identity.cluster_name,
        members.join(" "),
        identity.id.node,
        identity.id.incarnation,
        identity.starts
    ))
}

/// Decodes an identity.
fn decode(text: &str) -> Result<IdentityFile, Unreadable> {
    let lines = &mut text.lines().peekable();
    if lines.next() != Some(TITLE) {
        return Err(Unreadable::Unknown(
            "has an identity file that does not belong to a node: choose another directory".to_owned(),
        ));
    }
    let format: u32 = field(lines, "format")?.parse().map_err(|_| Unreadable::Damaged)?;
    let unfinished = match format {
        FORMAT => None,
        FORMAT_UNFINISHED => Some(field(lines, "unfinished")?),
        _ => {
            return Err(Unreadable::Unknown(format!(
                "has format {format}; this build knows {FORMAT} and {FORMAT_UNFINISHED}: upgrade this node"
            )));
        }
    };
    let cluster = cluster_of(field(lines, "cluster")?).ok_or(Unreadable::Damaged)?;
    let cluster_name = field(lines, "name")?.to_owned();
    let initial_members: Result<_, _> = field(lines, "members")?.split(' ').map(str::parse).collect();
    let node = field(lines, "node")?.parse().map_err(|_| Unreadable::Damaged)?;
    let incarnation =
        u64::from_str_radix(field(lines, "incarnation")?, 16).map_err(|_| Unreadable::Damaged)?;
    let model = lines.next_if(|line| line.starts_with("model ")).map(|line| &line["model ".len()..]);
    let starts = field(lines, "starts")?.parse().map_err(|_| Unreadable::Damaged)?;
    field(lines, "checksum")?;
    text_file::unseal(text).ok_or(Unreadable::Damaged)?;
    let identity = Identity {
        cluster,
        cluster_name,
        initial_members: initial_members.map_err(|_| Unreadable::Damaged)?,
        id: RaftId::new(node, incarnation),
        // Check the model only after the checksum. Otherwise a damaged line could look like a line of a later version.
        model: model.map_or(Ok(Model::StateMachine), model_of)?,
        starts,
    };
    Ok(IdentityFile { identity, unfinished: unfinished.map(unfinished_of).transpose()? })
}

/// Returns the value in the next line. The line must begin with `name`.
fn field<'a>(lines: &mut impl Iterator<Item = &'a str>, name: &str) -> Result<&'a str, Unreadable> {
    let line = lines.next();
    line.and_then(|line| line.strip_prefix(name)?.strip_prefix(' ')).ok_or(Unreadable::Damaged)
}

/// Returns the model with this name.
fn model_of(name: &str) -> Result<Model, Unreadable> {
    let mut known = [Model::StateMachine, Model::PrimaryBackup].into_iter();
    known.find(|model| model.to_string() == name).ok_or_else(|| {
        Unreadable::Unknown(format!("holds the log of a service in the {name} model, which this build does not know: upgrade this node"))
    })
}

fn cluster_of(text: &str) -> Option<ClusterId> {
    u64::from_str_radix(text, 16).ok().map(ClusterId)
}

/// Decodes the value of the `unfinished` line.
fn unfinished_of(text: &str) -> Result<UnfinishedTask, Unreadable> {
    let rescue = |text: &str| cluster_of(text.strip_prefix("rescue ")?).map(UnfinishedTask::Rescue);
    match text {
        "import" => Ok(UnfinishedTask::Import),
        text => rescue(text).ok_or_else(|| {
            Unreadable::Unknown(format!(
                "has an unfinished task that this build does not know, {text:?}: upgrade this node"
            ))
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn identity_file(model: Model) -> IdentityFile {
        let identity = Identity {
            cluster: ClusterId(1),
            cluster_name: "doves".to_owned(),
            initial_members: BTreeSet::from([1, 2]),
            id: RaftId::new(1, 9),
            model,
            starts: 1,
        };
        IdentityFile { identity, unfinished: None }
    }

    #[test]
    fn a_damaged_identity_is_refused() {
        let plain = identity_file(Model::StateMachine);
        for identity_file in [
            plain.clone(),
            identity_file(Model::PrimaryBackup),
            IdentityFile { unfinished: Some(UnfinishedTask::Rescue(ClusterId(7))), ..plain.clone() },
            IdentityFile { unfinished: Some(UnfinishedTask::Import), ..plain },
        ] {
            let text = encode(&identity_file);
            assert_eq!(decode(&text).unwrap(), identity_file);
            for at in 0..text.len() - 1 {
                let mut bytes = text.clone().into_bytes();
                bytes[at] ^= 1;
                let damaged = String::from_utf8_lossy(&bytes).into_owned();
                assert!(decode(&damaged).is_err(), "a flip of byte {at} goes unnoticed:\n{damaged}");
            }
        }
    }

    /// Creates an identity file of the primary-backup model, replaces `from` by `to` in it, and corrects the checksum.
    fn altered(from: &str, to: &str) -> String {
        let text = encode(&identity_file(Model::PrimaryBackup)).replace(from, to);
        let covered = &text[..text.rfind("checksum").unwrap()];
        format!("{covered}checksum {:08x}\n", crc32c::crc32c(covered.as_bytes()))
    }

    #[test]
    fn only_primary_backup_has_a_model_line() {
        let text = encode(&identity_file(Model::StateMachine));
        assert_eq!(
            altered("model primary-backup\n", ""),
            text,
            "a directory of the state machine model has changed"
        );
        let line = "incarnation 0000000000000009\nmodel primary-backup\nstarts 1\n";
        assert!(encode(&identity_file(Model::PrimaryBackup)).contains(line));
    }

    #[test]
    fn unknown_model_is_not_reported_as_damage() {
        let later = altered("primary-backup", "chain");
        assert!(
            decode(&later)
                .unwrap_err()
                .to_string()
                .contains("in the chain model, which this build does not know: upgrade")
        );
        let flipped = later.replace("chain", "chair");
        assert!(
            decode(&flipped).unwrap_err().to_string().contains("damaged"),
            "a wrong checksum means damage"
        );
        for (from, to) in [
            ("model primary-backup", "model"),
            ("model primary-backup\n", "model primary-backup\nmodel primary-backup\n"),
            (
                "incarnation 0000000000000009\nmodel primary-backup",
                "model primary-backup\nincarnation 0000000000000009",
            ),
        ] {
            assert!(decode(&altered(from, to)).unwrap_err().to_string().contains("damaged"), "{to}");
        }
    }

    #[test]
    fn formats_stay_as_they_are() {
        let plain = identity_file(Model::StateMachine);
        let rescue = IdentityFile { unfinished: Some(UnfinishedTask::Rescue(ClusterId(7))), ..plain.clone() };
        let import =
            IdentityFile { unfinished: Some(UnfinishedTask::Import), ..identity_file(Model::PrimaryBackup) };
        for (identity_file, fixture) in [
            (&rescue, include_str!("../../tests/fixtures/unfinished/rescue")),
            (&import, include_str!("../../tests/fixtures/unfinished/import")),
        ] {
            assert_eq!(encode(identity_file), fixture);
            assert_eq!(decode(fixture).unwrap(), *identity_file);
        }
        assert!(encode(&plain).starts_with("lovebird data directory\nformat 1\ncluster "));
    }

    #[test]
    fn unknown_task_is_not_reported_as_damage() {
        let text = encode(&IdentityFile {
            unfinished: Some(UnfinishedTask::Import),
            ..identity_file(Model::StateMachine)
        });
        let with = |line: &str| {
            let text = text.replace("unfinished import\n", line);
            let covered = &text[..text.rfind("checksum").unwrap()];
            decode(&format!("{covered}checksum {:08x}\n", crc32c::crc32c(covered.as_bytes())))
                .unwrap_err()
                .to_string()
        };
        assert!(with("unfinished move 7\n").contains("\"move 7\": upgrade this node"));
        assert!(with("unfinished rescue x\n").contains("upgrade this node"));
        assert!(with("").contains("damaged"));
        assert!(with("unfinished import\nunfinished import\n").contains("damaged"));
    }
}
