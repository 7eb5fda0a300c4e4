//! Stores the members of a consumer group as two further offsets of that group, under a name that no topic can have.
//!
//! A new command would need a new version of [`Offsets`](crate::Offsets), and `versions --hold` does not pin that service. An upgrade
//! could then not be rolled back. These entries, however, are stored by every release, within the limits for offsets.
//!
//! A coordinator of release 0.2.2 ignores them, and forms generations of its own. A restore brings back an old roster. In both cases
//! the stored members may have lost their partitions. So each write includes a checksum of the log's identity and of the group's
//! offsets, and a roster counts only while that matches.

use std::time::Duration;

use lovebird_core::format::codec;
use lovebird_core::format::position::Position;
use serde::{Deserialize, Serialize};

use crate::offsets::{ByPartition, Committed};

const TOPIC: &str = "#members";
const ROSTER_PARTITION: i32 = 0;
const CHECKSUM_PARTITION: i32 = 1;

/// Half of the room of a group id.
const BYTES_MAX: usize = 1 << 20;

/// Part of the checksum. Raise it when the types below change: other releases then drop the roster, and its members join again.
const LAYOUT: u8 = 1;

/// What the next coordinator must know of a group.
#[derive(Serialize, Deserialize)]
pub(super) struct Roster {
    pub(super) phase: StoredPhase,
    pub(super) generation: i32,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: String,
    pub(super) members: Vec<StoredMember>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StoredPhase {
    Joining,
    Syncing,
    Stable,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredMember {
    pub(super) id: String,
    pub(super) knows_its_id: bool,
    pub(super) instance: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) assignment: Vec<u8>,
    pub(super) protocols: Vec<(String, Vec<u8>)>,
    pub(super) session: Duration,
    pub(super) rebalance_timeout: Duration,
}

impl Roster {
    /// The metadata of an offset is a text, so each byte becomes a character. `None` if the roster is too large.
    pub(super) fn encode(&self) -> Option<String> {
        let text: String = bytes_of(self).into_iter().map(char::from).collect();
        (text.len() <= BYTES_MAX).then_some(text)
    }

    /// The roster among a group's entries, unless it is outdated. `log` is the identity of the log that has them.
    pub(super) fn load(stored: &ByPartition, log: u64) -> Option<Roster> {
        if stored.get(&key(CHECKSUM_PARTITION))?.offset != checksum(stored, log) {
            return None;
        }
        Roster::decode(text_in(stored))
    }

    fn decode(text: &str) -> Option<Roster> {
        let bytes: Vec<u8> = text.chars().map(|c| u8::try_from(c).ok()).collect::<Option<_>>()?;
        codec::read_from(&mut &bytes[..]).ok()
    }
}

/// The encoded roster among a group's entries. It is empty if there is none.
pub(super) fn text_in(stored: &ByPartition) -> &str {
    stored.get(&key(ROSTER_PARTITION)).map_or("", |entry| &entry.metadata)
}

pub(super) fn has_members(text: &str) -> bool {
    Roster::decode(text).is_some_and(|roster| !roster.members.is_empty())
}

pub(super) fn has_offsets(stored: &ByPartition) -> bool {
    stored.keys().any(|(topic, _)| topic != TOPIC)
}

/// The entries to commit so that a group has these further offsets, and this encoded roster.
pub(super) fn entries(stored: &ByPartition, offsets: &ByPartition, roster: &str, log: u64) -> ByPartition {
    let entry =
        |offset, text: &str| Committed { offset, metadata: text.to_owned(), after: Position::new(0, 0, 0) };
    let mut entries = offsets.clone();
    if roster != text_in(stored) {
        entries.insert(key(ROSTER_PARTITION), entry(0, roster));
    }
    if !roster.is_empty() {
        let mut all = stored.clone();
        all.extend(offsets.clone());
        entries.insert(key(CHECKSUM_PARTITION), entry(checksum(&all, log), ""));
    }
    entries
}

pub(super) fn warn_of_no_room(id: &str) {
    lovebird_core::throttled!(
        warn,
        id,
        "there is no room to store the members of a Kafka consumer group, so they must join again when the coordinator changes: \
         split the group, or delete unused group ids"
    );
}

fn key(partition: i32) -> (String, i32) {
    (TOPIC.to_owned(), partition)
}

fn checksum(stored: &ByPartition, log: u64) -> i64 {
    let offsets: Vec<_> = stored.iter().filter(|((topic, _), _)| topic != TOPIC).collect();
    crc32c::crc32c(&bytes_of(&(LAYOUT, log, offsets))).into()
}

fn bytes_of(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::write_to(value, &mut bytes).expect("numbers and texts can be written to memory");
    bytes
}
