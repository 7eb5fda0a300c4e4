//! Makes the snapshots of a reshaped cluster from those of a [drained](crate::format::drain) one. It needs no node.
//!
//! A *child* is a new group, and its *parent* is the old group with a copy of which it begins. If `N` groups become
//! `M`, the parent of child `c` is group `c % N`. That group has had all keys of the child, because `M` is a multiple
//! of `N`.
//!
//! | part of a snapshot | in a child |
//! |---|---|
//! | the state | the parent's, without the keys of its siblings |
//! | sessions, idempotency keys and their replies | all of the parent's, because a stored key does not say to which of the service's keys it belongs. If the copies would not fit the memory, the oldest keys that carry their time leave |
//! | the cursors of incoming links | the parent's in one child, and none in its siblings. So their sum stays |
//! | log index, log time and term | the parent's |
//! | the service's version | the newest one, because no older build will run |

mod directory;
mod state;

use std::io::{self, Read, Write};

pub use directory::{add_name, read_directory, regroup, write_directory};
pub use state::{StateKind, kind_of, kind_of_service, write_state};

use crate::format::codec::CodecError;
use crate::format::fence::Token;
use crate::format::identity::GroupId;
use crate::format::reply::{Reply, replies};
use crate::format::versions::{DRAIN_VERSION, Versions};
use crate::peers::key_memory::AFTER_SHRINKING;
pub use crate::peers::key_memory::limit_of as key_memory;
use crate::ports::snapshot_store::{
    SnapshotFile, SnapshotMeta, SnapshotStore, read_sessions, write_sessions,
};
use crate::service::Erased;
use crate::service::detached::as_text;
use crate::service::machine::Machine;
pub use crate::service::on_disk::reshaped::{Folders, Way};
use crate::service::panics::contain;
use crate::service::reshaping::OwnedKeys;
use crate::session::{Links, SessionTable};

/// What a child takes from its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Everything.
    All,
    /// These keys.
    Keys(OwnedKeys),
    /// Only the replies to earlier commands. It is the first group, whose service has moved, and refuses all else.
    Vacated,
}

/// Writes the snapshot of the child `group` into `store`. A state on disk is built in `folders`. The child's idempotency keys may take
/// `key_bytes` of memory. The error is a sentence.
pub fn write_child(
    parent: &dyn SnapshotFile,
    (group, share): (GroupId, Share),
    key_bytes: u64,
    service: Erased,
    folders: Folders<'_>,
    store: &dyn SnapshotStore,
) -> Result<Way, String> {
    let old = parent.meta();
    let mut sessions = read_sessions(old, &mut *parent.open().map_err(as_text)?).map_err(as_text)?;
    let mut meta = SnapshotMeta { group, ..old.clone() };
    let library = old.version_entry.versions.library.max(DRAIN_VERSION);
    meta.version_entry.versions = Versions { library, service: service.0.version() };
    meta.version_entry.hold = None;
    match share {
        Share::All => {}
        Share::Keys(keys) => {
            end_positions(&mut meta);
            fit_keys(&mut sessions, key_bytes, meta.numbering.time)?;
            if !keys.keeps_the_rest() {
                *sessions.links_mut() = Links::default();
            }
        }
        Share::Vacated => {
            end_positions(&mut meta);
            *sessions.links_mut() = Links::default();
            sessions.drain_mut().is_vacated = true;
        }
    }
    sessions.apply_versions(meta.version_entry, meta.version_entry);
    let has_state = matches!(share, Share::All | Share::Keys(_));
    if has_state && kind_of(parent).map_err(as_text)? != kind_of_service(&service) {
        check_replies(&sessions, &*service.0)?;
    }

    meta.sessions_bytes = write_sessions(&meta, &sessions, &mut io::sink()).map_err(as_text)?;
    let mut writer = store.create(&meta).map_err(as_text)?;
    write_sessions(&meta, &sessions, &mut writer).map_err(as_text)?;
    drop(sessions);
    let keys = if let Share::Keys(keys) = &share { Some(keys) } else { None };
    let read = service.0.state_check();
    let (fingerprint, way) =
        write_state(has_state.then_some(parent), keys, service, &meta, folders, &mut writer)?;

    // As on a node, a state counts only if it can be read back.
    let mut written = writer.read_back().map_err(as_text)?;
    io::copy(&mut written.by_ref().take(meta.sessions_bytes), &mut io::sink()).map_err(as_text)?;
    match contain(|| read(meta.service_version(), &mut written))? {
        Ok(found) if found == fingerprint => writer.finish().map(|_| way).map_err(as_text),
        Ok(_) => Err("the new state has other enum variants after it is read back".to_owned()),
        Err(error) => Err(format!("the service cannot read the new state: {error}")),
    }
}

/// Each child gets a copy of its parent's idempotency keys. So keys that fit before may now exhaust the memory of a node.
fn fit_keys(sessions: &mut SessionTable, bytes: u64, time: u64) -> Result<(), String> {
    sessions.evict_keys_to((bytes as f64 * AFTER_SHRINKING) as u64, time);
    let times = sessions.keys().live_bytes().div_ceil(bytes.max(1));
    if times <= 1 {
        return Ok(());
    }
    Err(format!(
        "each new shard needs a copy of its old shard's idempotency keys, and the copies need up to {times} times the memory for keys. \
         Give the reshape and all nodes that much (--key-memory-mib, `Config::key_memory_bytes`), or wait until keys have expired"
    ))
}

/// Makes the positions of the parent's subscribers fail, because they would miss the keys that have moved. A position
/// continues only in a restored log, or at the same log time.
fn end_positions(meta: &mut SnapshotMeta) {
    meta.numbering.token = Token::default();
    meta.numbering.time += 1;
}

/// A retry gets the bytes that the old service has stored.
fn check_replies(sessions: &SessionTable, machine: &dyn Machine) -> Result<(), String> {
    let check = machine.describer().check_reply;
    for reply in sessions.stored_replies().flat_map(replies) {
        let Reply::Reply(reply) = reply else { continue };
        contain(|| check(&reply))?.map_err(|CodecError(error, ..)| {
            format!(
                "the new service cannot read the stored reply to an earlier command, which a retry would get: {error}. \
                 Keep the type `Reply` and its encoding"
            )
        })?;
    }
    Ok(())
}

/// Checks that a service can run on a snapshot as it is. The error is a sentence.
pub fn check_fits(file: &dyn SnapshotFile, Erased(machine): &Erased) -> Result<(), String> {
    let version = file.meta().service_version();
    check_version(version, &**machine)?;
    let mut state = open_state(file).map_err(as_text)?;
    let read = contain(|| machine.state_check()(version, &mut state))?;
    read.map(drop).map_err(|error| format!("the service cannot read its snapshot: {error}"))
}

fn check_version(version: u32, machine: &dyn Machine) -> Result<(), String> {
    if version <= machine.version() {
        return Ok(());
    }
    Err(format!(
        "version {version} of the service is in force, but this program has version {}: set `VERSION` to at least {version}",
        machine.version()
    ))
}

/// Whether the service is a log without a state.
pub fn is_topic(Erased(machine): &Erased) -> bool {
    machine.is_topic()
}

/// Opens a snapshot after its sessions.
pub fn open_state(file: &dyn SnapshotFile) -> io::Result<Box<dyn Read + Send>> {
    let mut content = file.open()?;
    io::copy(&mut content.by_ref().take(file.meta().sessions_bytes), &mut io::sink())?;
    Ok(content)
}

/// Copies a snapshot into `store`, with the state that `change` makes of the old one. It gets the service's version.
pub fn rewrite(
    file: &dyn SnapshotFile,
    store: &dyn SnapshotStore,
    change: impl FnOnce(u32, &mut dyn Read, &mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut content = file.open()?;
    let mut writer = store.create(file.meta())?;
    io::copy(&mut content.by_ref().take(file.meta().sessions_bytes), &mut writer)?;
    change(file.meta().service_version(), &mut content, &mut writer)?;
    writer.finish().map(drop)
}
