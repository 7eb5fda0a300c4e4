//! Replays one group of a backup, and hashes what the service does, so that two builds can be compared. It runs nothing but the service.
//!
//! | digest | covers | so it shows |
//! |---|---|---|
//! | of a record's input | the command's bytes, its term, its log time and the seed | that two runs have read the same history |
//! | of a reply, or of a record's events | the [outline](crate::service::outline), and the bytes in any order | another value, and another encoding |
//! | of a state in memory | the outline of the snapshot, and any bytes that the service writes beside it. In bincode, also all bytes in any order | the same |
//! | of a store | its text | other rows, and another schema |
//!
//! The digest of a state also covers the time of its next wake. No digest depends on the order of a `HashMap`. Each error of this module is
//! a sentence about the service.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use super::MakeService;
use super::replay::{Replay, ReplayError, Source};
use crate::format::codec::{Encoding, cbor};
use crate::format::directory::mix;
use crate::format::entry::EntryKind;
use crate::format::identity::ClusterId;
use crate::format::record::records_in;
use crate::format::reply::first_reply;
use crate::format::versions::Versions;
use crate::ports::past::{Base, Past};
use crate::ports::transport::RecordText;
use crate::replica::interpreter::{Effect, Interpreter};
use crate::service::detached::{MakeScratch, as_text};
pub use crate::service::on_disk::detached::StoreFailure;
use crate::service::on_disk::rehearsed::RehearsedStore;
use crate::service::outline::digest::{chain, digest_of_bytes};
use crate::service::outline::{Outline, recording_events, recording_parts};
use crate::service::panics::{UserValue, contain};
use crate::service::text::state_text;

/// The most events that the text of a record shows, and the most characters of each.
const EVENTS_SHOWN_MAX: usize = 20;
const EVENT_CHARS_MAX: usize = 4 << 10;

/// Hashing this many bytes takes about as long as hashing one value of an outline.
const BYTES_PER_VALUE: u64 = 4;

/// The service that a rehearsal runs.
#[derive(Clone)]
pub struct Rehearsed {
    /// Creates the service.
    pub make: MakeService,
    /// Decodes a reply.
    pub outline_reply: fn(&[u8]) -> Outline,
    /// Creates the folder of a store.
    pub scratch: MakeScratch,
    /// Tells afterwards whether an error is that of the store.
    pub store_failure: StoreFailure,
}

/// The digests of one record, and of what it has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordDigest {
    /// The record itself.
    pub input: u32,
    /// Its reply.
    pub reply: u32,
    /// Its events.
    pub events: u32,
}

/// The digest of a state. One log index can have two states: before a migration, and after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// The log index of its last record.
    pub index: u64,
    /// The version of the service that is in force.
    pub version: u32,
    /// The hash of its content.
    pub digest: u64,
}

/// See the module. After an error, only [`Rehearsal::last_record`] may be called.
pub struct Rehearsal {
    source: Source,
    replay: Replay,
    outline_reply: fn(&[u8]) -> Outline,
    /// The records up to this log index are part of the first state.
    first: u64,
    events: Vec<(Vec<u8>, Outline)>,
}

impl Rehearsal {
    /// Begins with the state of `base`. `seed` is that of the group's random numbers.
    pub fn begin(
        past: Arc<dyn Past>,
        base: Base,
        seed: ClusterId,
        service: &Rehearsed,
    ) -> Result<Self, String> {
        let Rehearsed { make, outline_reply, scratch, store_failure } = service.clone();
        let make: MakeService =
            Arc::new(move || RehearsedStore::around(make(), seed, scratch, store_failure.clone()));
        let source = Source { past, stamps: None, origin: seed, make: UserValue::new(make) };
        let mut replay = Replay::begin(&source, base).map_err(as_text)?;
        replay.commit().map_err(as_text)?;
        // An image of a store may have more records than its snapshot says.
        let first = RehearsedStore::of(&*replay.machine).map_or(0, RehearsedStore::applied).max(base.index);
        Ok(Rehearsal { source, replay, outline_reply, first, events: Vec::new() })
    }

    /// The log index of the last record that the state has.
    pub fn index(&self) -> u64 {
        self.replay.index().max(self.first)
    }

    /// The version of the service that is in force, and the newest one that this build has.
    pub fn versions(&self) -> (u32, u32) {
        (self.replay.interpreter().version_entry.versions.service, self.replay.machine.version())
    }

    /// The folder of the store. `None` for a state in memory.
    pub fn folder(&self) -> Option<PathBuf> {
        RehearsedStore::of(&*self.replay.machine).map(RehearsedStore::folder)
    }

    /// Applies the next record before the entry with the raft index `end`. Returns `None` if there is none.
    pub fn step(&mut self, end: u64) -> Result<Option<RecordDigest>, String> {
        loop {
            while self.replay.is_between_entries() {
                if self.replay.next_entry() >= end {
                    return Ok(None);
                }
                if self.replay.begin_entry(&self.source).map_err(as_text)? == Effect::Version {
                    self.replay.commit().map_err(as_text)?;
                }
            }
            let digest = self.apply().map_err(as_text)?;
            if self.replay.index() > self.first {
                return Ok(Some(digest));
            }
        }
    }

    fn apply(&mut self) -> Result<RecordDigest, ReplayError> {
        let Rehearsal { source, replay, outline_reply, events, .. } = self;
        let seed = replay.interpreter().seed(source.origin).0;
        let (stepped, emitted) = recording_events(|| {
            replay.step(source, |output| {
                let input =
                    [seed, output.term, output.time].into_iter().fold(digest_of_bytes(output.command), chain);
                let reply = first_reply(output.reply).and_then(Result::ok);
                let value = reply.map_or(0, |bytes| outline_reply(bytes).digest(encoding_of(bytes), &mut 0));
                let reply = chain(value, in_any_order(output.reply));
                (input, reply, in_any_order(output.events), output.events.is_empty())
            })
        });
        *events = emitted;
        let (input, reply, event_bytes, has_no_events) = stepped?;
        if has_no_events {
            // If the service has emitted events, its store has rolled them back.
            events.clear();
        }
        let events = events
            .iter()
            .map(|(bytes, event)| event.digest(encoding_of(bytes), &mut 0))
            .fold(event_bytes, chain);
        Ok(RecordDigest { input: input as u32, reply: reply as u32, events: events as u32 })
    }

    /// Hashes the state. Also returns the work that this has taken, as a number of values.
    pub fn state(&self) -> Result<(StateDigest, u64), String> {
        let (version, _) = self.versions();
        let machine = &*self.replay.machine;
        let write = |out: &mut Checksums| {
            let capture = machine.capture(version)?;
            contain(|| capture(out))?.map_err(as_text)
        };
        let cannot = |reason: String| format!("the state cannot be written: {reason}");

        // The serde parts of a snapshot become outlines. All else, such as the text of a store, arrives as bytes.
        let mut rest = Checksums::default();
        let (written, parts) = recording_parts(|| write(&mut rest));
        written.map_err(cannot)?;
        let mut digest = chain(rest.bytes, rest.crc.into());

        // Only the real bytes show the numbers of the variants.
        let mut whole = Checksums { in_any_order: Some(0), ..Checksums::default() };
        if !parts.is_empty() {
            write(&mut whole).map_err(cannot)?;
        }
        let encoding = encoding_of(&whole.start);
        if encoding == Encoding::Bincode {
            digest = whole.in_any_order.into_iter().fold(digest, chain);
        }

        let mut values = (rest.bytes + whole.bytes) / BYTES_PER_VALUE;
        let digest = parts.iter().map(|part| part.digest(encoding, &mut values)).fold(digest, chain);
        let next_wake = self
            .replay
            .interpreter()
            .next_wake(machine)
            .map_err(|fault| as_text(ReplayError::from(fault)))?;
        let digest = next_wake.into_iter().fold(digest, chain);
        Ok((StateDigest { index: self.index(), version, digest }, values))
    }

    /// The beginning of the state, as the debugger shows it.
    pub fn state_text(&self) -> Result<String, String> {
        let described = self.replay.machine.capture_text(self.versions().0)?;
        state_text(described).map(|(text, _)| text).map_err(as_text)
    }

    /// The record that was applied last, or that has failed, as this build reads it. `None` if an entry has failed before its first record.
    pub fn last_record(&self) -> Option<RecordText> {
        let (entry, index) = (self.replay.entry()?, self.replay.index());
        let place = index.checked_sub(entry.header.first_index).filter(|_| entry.header.first_index > 0)?;
        let record = records_in(&entry.body).nth(place as usize)?.ok()?;
        let describer = self.replay.machine.describer();
        let events = self.events.iter().take(EVENTS_SHOWN_MAX);
        Some(RecordText {
            index,
            time: self.replay.interpreter().numbering.time,
            command: (entry.header.kind != EntryKind::Wake).then(|| (describer.command)(record.payload)),
            reply: first_reply(self.replay.reply())
                .map(|reply| reply.map_or_else(|text| format!("({text})"), describer.reply)),
            events: events
                .map(|(_, event)| format!("{event:?}").chars().take(EVENT_CHARS_MAX).collect())
                .collect(),
        })
    }

    /// Does what a node does when the newest version of this build comes into force. A store is migrated, and its folder then shows the
    /// disk space that this takes. A state in memory is written and read back, and the result is the size of that snapshot.
    pub fn migrate(mut self) -> Result<(Rehearsal, Option<u64>), String> {
        let (_, newest) = self.versions();
        let mut interpreter: Interpreter = *self.replay.interpreter();
        let machine = self.replay.machine.as_mut();
        let has_store = RehearsedStore::of(machine).is_some();
        interpreter.version_entry.versions = Versions::supported(newest);
        let switched = interpreter.commit(machine).and_then(|()| interpreter.next_wake(machine));
        switched.map_err(|fault| match ReplayError::from(fault) {
            ReplayError::Failed { cause: Some(cause), .. } => cause,
            error => error.to_string(),
        })?;
        if has_store {
            return Ok((self, None));
        }
        let mut snapshot = Vec::new();
        let written = machine.capture(newest)?(&mut snapshot).map_err(as_text)?;
        let check = machine.state_check();
        match contain(|| check(newest, &mut &snapshot[..]))? {
            Ok(read) if read == written => Ok((self, Some(snapshot.len() as u64))),
            Ok(_) => Err("the new snapshot has other enum variants after it is read back".to_owned()),
            Err(error) => Err(format!("the service cannot read its new snapshot: {error}")),
        }
    }
}

/// A hash that ignores the order of the bytes. So a `HashMap` has one digest, while a variant with another number has another.
fn in_any_order(bytes: &[u8]) -> u64 {
    bytes.iter().map(|byte| mix(u64::from(*byte) + 1)).fold(0, u64::wrapping_add)
}

fn encoding_of(bytes: &[u8]) -> Encoding {
    if bytes.starts_with(&cbor::MARK) { Encoding::SelfDescribing } else { Encoding::Bincode }
}

#[derive(Default)]
struct Checksums {
    crc: u32,
    /// The hash of `in_any_order`. It is computed only if this field starts as `Some`.
    in_any_order: Option<u64>,
    bytes: u64,
    /// Enough of the first bytes to tell the encoding.
    start: Vec<u8>,
}

impl Write for Checksums {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.start.extend(bytes.iter().take(cbor::MARK.len() - self.start.len()));
        self.in_any_order = self.in_any_order.map(|sum| sum.wrapping_add(in_any_order(bytes)));
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
