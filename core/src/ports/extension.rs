//! What a node needs from an extension that reads its logs, and what it tells the extension about them.

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::format::position::Position;

/// Code outside this crate that runs within a node, and follows its logs.
#[async_trait]
pub trait Extension: Send + Sync + 'static {
    /// The holds on the log of a group. `label` is that of [`Directory::label`](crate::format::directory::Directory::label). The node asks
    /// from its start on, before each purge. Must not block.
    fn holds(&self, label: &str) -> Vec<(Holder, Hold)>;

    /// Answers an operator's question. The error is a sentence.
    async fn ask(&self, question: Bytes) -> Result<Bytes, String>;

    /// Makes an operator's change. The error is a sentence.
    async fn change(&self, change: Bytes) -> Result<Bytes, String>;

    /// Says why the groups of this name must not be deleted, if the extension still uses them. An error means
    /// that it cannot tell now. Both texts are sentences.
    async fn reason_to_keep(&self, _name: &str) -> Result<Option<String>, String> {
        Ok(None)
    }
}

/// Asks a node to keep records, and a state from which it can replay them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The reader needs all records after this log index.
    pub after: u64,
    /// The node keeps at least the newest of these records up to this size, and may delete older ones.
    pub bytes: u64,
}

/// For whom a node keeps records that it would otherwise purge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Holder {
    /// The backups and archives in progress.
    Backup,
    /// The feed with this name.
    Feed(String),
    /// Any feed that may exist, until the node has read the list of the feeds.
    UnknownFeeds,
    /// The retention of the groups with this name.
    Retention(String),
    /// The history that the node's options ask for.
    History,
    /// The members that are away or behind.
    AbsentMember,
    /// The followers to which this node is sending its log, or a snapshot.
    SlowMember,
    /// The next snapshot, which will cover the newest records.
    NextSnapshot,
    /// The options `keep_records` and `keep_bytes`.
    KeptRecords,
}

impl Holder {
    /// Whether each log has this holder.
    pub(crate) fn is_usual(&self) -> bool {
        matches!(self, Holder::NextSnapshot | Holder::KeptRecords)
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self, Holder::AbsentMember | Holder::SlowMember)
    }

    /// Whether the holder also needs the snapshot before its records.
    pub(crate) fn needs_state(&self) -> bool {
        !self.is_usual() && !self.is_member()
    }

    /// Describes the holder to a client, who must not learn the names of other tenants.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Holder::Backup => "a backup or an archive",
            Holder::Feed(_) | Holder::UnknownFeeds => "feeds",
            Holder::Retention(_) => "retentions",
            Holder::History => "the history",
            Holder::AbsentMember => "a member that is away",
            Holder::SlowMember => "a member that is catching up",
            Holder::NextSnapshot => "the wait for the next snapshot",
            Holder::KeptRecords => "the option keep_records",
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Feed(name) => write!(f, "the feed {name}"),
            Holder::UnknownFeeds => f.write_str("any feed that this node does not know yet"),
            Holder::Retention(name) => write!(f, "the retention of {name}"),
            _ => f.write_str(self.kind()),
        }
    }
}

/// The part of one replica's log that follows a log index. Times are log times, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The place after the last applied record.
    pub end: Position,
    /// The time of the record at that log index, if the replica still knows it.
    pub time_ns: Option<u64>,
    /// The age of the next record. `None` if there is none, or if it is purged.
    pub age_ns: Option<u64>,
    /// Size of the later entries that the log has.
    pub bytes: u64,
    /// Whether the log has purged the next record.
    pub is_purged: bool,
}
