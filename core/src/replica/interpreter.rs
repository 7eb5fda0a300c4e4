//! Decides what each entry and each record of the log does. The live replica and the [replays](crate::history) both use this interpreter,
//! so they agree on log indexes, log time, versions and state, and refuse the same logs.
//!
//! The caller passes each committed entry to [`Interpreter::begin`]. While [`Interpreter::has_records`], it then calls
//! [`Interpreter::apply_next`]. For example:
//!
//! | entry | [`Effect`] | log index after it | call of the service |
//! |---|---|---|---|
//! | barrier of leader A | `Barrier` | 0 | |
//! | version, from A | `Version` | 0 | |
//! | two commands, from A | `Commands` | 2 | `apply`, twice |
//! | barrier of leader B | `Barrier` | 2 | |
//! | a late command, from A | `None` | 2 | |
//! | wake, from B | `Wake` | 3 | `next_wake`, then `wake` |
//!
//! The interpreter changes only itself and the state machine. The live replica also follows each [`Effect`] in its sessions. After a
//! [`Fault`], the live replica stops or [parks](super::guard), and a replay returns an error.

use std::time::Duration;

use bytes::BytesMut;

use crate::error::Stopped;
use crate::format::codec::{Bincode, Codec, CodecError};
use crate::format::entry::{Entry, EntryKind};
use crate::format::fence::{FenceState, count};
use crate::format::identity::ClusterId;
use crate::format::record::{Number, RecordRef, records_in};
use crate::format::reply::push_reply;
use crate::format::versions::{VersionEntry, Versions, unsupported_reason};
use crate::planted::{self, Bug};
use crate::service::context::Context;
use crate::service::machine::Machine;
use crate::service::panics::contain;
use crate::service::wakes::Wake;

/// What an entry does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing: the entry belongs to consensus, or is not valid ([`crate::format::fence`]).
    None,
    /// A new leader begins.
    Barrier,
    /// Clients open sessions.
    Sessions,
    /// Other versions are in force from here on.
    Version,
    /// The service applies commands, and replies to each.
    Commands,
    /// The service handles its due timers. A wake has no reply, and belongs to no session.
    Wake,
}

/// What has become of a wake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeEnd {
    /// It has handled one ready-made timer, and left the others to further wakes.
    OneTimer,
    /// It has reached no such timer. The service may have handled any number of its own.
    Other,
    /// The group has skipped it, or an earlier wake of its entry. It had this log time.
    Skipped(u64),
}

/// The reason why the interpreter cannot continue. Do not use the interpreter or its state machine again.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The log contradicts itself, or the state that it should continue.
    Inconsistent(String),
    /// This build cannot apply the log. Only `cause` may contain user data.
    Outdated { summary: String, cause: Option<String> },
    /// A record does not fit this state or this build, and has left no trace. The live replica [parks](super::parking) before it.
    Misfit(Stopped),
    /// The service has panicked at this log index.
    Panic { index: u64, panic: String },
}

impl Fault {
    fn outdated(summary: String) -> Self {
        Fault::Outdated { summary, cause: None }
    }
}

/// A place in the log. It may lie between two records of one entry. The default is the beginning of the log.
#[derive(Clone, Copy, Default)]
pub(crate) struct Interpreter {
    /// The fence, the log index and the log time at the end of the current entry.
    pub(crate) numbering: FenceState,
    /// The versions in force.
    pub(crate) version_entry: VersionEntry,
    /// The log index of the last applied record.
    pub(crate) index: u64,
    /// `None` unless the current entry has wakes, and one of them is applied.
    pub(crate) last_wake: Option<WakeEnd>,
    /// Size of the current entry's records that are not applied yet.
    rest_bytes: usize,
}

impl Interpreter {
    /// Continues after a whole entry, for example the last one of a snapshot.
    pub(crate) fn after(numbering: FenceState, version_entry: VersionEntry) -> Self {
        Interpreter { numbering, version_entry, index: numbering.last_index, last_wake: None, rest_bytes: 0 }
    }

    /// The seed of the current entry's random numbers. `origin` is the seed of the group in this cluster.
    pub(crate) fn seed(&self, origin: ClusterId) -> ClusterId {
        self.numbering.token.seed(origin, self.version_entry.versions.library)
    }

    /// The context of the last applied record.
    pub(crate) fn context(&self, origin: ClusterId) -> Context {
        let FenceState { term, time, .. } = self.numbering;
        Context::new(self.seed(origin), self.index, term, Duration::from_nanos(time))
            .with_version(self.version_entry.versions.service)
            .with_library_version(self.version_entry.versions.library)
    }

    /// Whether the current entry has records that are not applied yet.
    pub(crate) fn has_records(&self) -> bool {
        self.rest_bytes > 0
    }

    /// Moves to the next entry. Applies none of its records yet.
    pub(crate) fn begin(&mut self, entry: &Entry, machine: &dyn Machine) -> Result<Effect, Fault> {
        // The fence decides whether the entry is valid, and gives it its log indexes and its log time. The log engine has done the same
        // when it appended the entry.
        let (header, id, before) = (&entry.header, entry.id(), self.numbering);
        let (after, first_index) = count(before, header);
        if header.first_index != first_index.unwrap_or(0) {
            return Err(Fault::Inconsistent(format!(
                "entry {id} begins with log index {} in the log, but the state before it gives {first_index:?}",
                header.first_index
            )));
        }
        (self.numbering, self.last_wake) = (after, None);
        let effect = match header.kind {
            EntryKind::Blank | EntryKind::Membership => Effect::None,
            EntryKind::Barrier => Effect::Barrier,
            // Only a valid entry moves the fence's position. (Records of a valid entry have a log index.)
            _ if first_index.is_none() && after.position <= before.position => Effect::None,
            EntryKind::Sessions => Effect::Sessions,
            EntryKind::Version => Effect::Version,
            EntryKind::Commands | EntryKind::Outcomes => Effect::Commands,
            EntryKind::Wake => Effect::Wake,
        };
        // Make sure that this build can follow the entry.
        match effect {
            Effect::Version => {
                self.version_entry = VersionEntry::decode(&entry.body).map_err(|error| Fault::Outdated {
                    summary: format!("cannot decode version entry {id}"),
                    cause: Some(error.to_string()),
                })?;
                check_versions(self.version_entry.versions, machine).inspect_err(|_| {
                    crate::sometimes!("a node meets a version that it does not support, and stops")
                })?;
            }
            Effect::Commands if header.codec != Bincode::ID => {
                let text =
                    format!("entry {id} uses codec {}, which this build does not support", header.codec);
                return Err(Fault::outdated(text));
            }
            // The leader has seen a due timer in exactly this state. If the service sees none, it differs from the leader's. Skipping the
            // wake would hide the difference.
            Effect::Wake if self.next_wake(machine)?.is_none_or(|due| due > after.time) => {
                return Err(Fault::Misfit(Stopped::TimersDiffer { index: after.last_index }));
            }
            _ => {}
        }
        self.rest_bytes = first_index.map_or(0, |_| entry.body.len());
        self.check_end(entry).map(|()| effect)
    }

    /// Applies the next record of the current entry, and returns it. The reply to a command goes to the end of `replies`.
    ///
    /// One `context` from [`Interpreter::context`] serves all records of an entry. The result of `enter` lives while the service applies a
    /// command.
    #[inline]
    pub(crate) fn apply_next<'e, Guard>(
        &mut self,
        entry: &'e Entry,
        machine: &mut dyn Machine,
        context: &mut Context,
        replies: &mut BytesMut,
        enter: impl FnOnce(Number, u64) -> Guard,
    ) -> Result<RecordRef<'e>, Fault> {
        let record = self.take_next(entry)?;
        let (index, library) = (self.index, self.version_entry.versions.library);
        context.set_record(index, record.number);
        // Run the user's code.
        if entry.header.kind == EntryKind::Wake {
            return self.wake(entry, record.payload, machine, context).map(|()| record);
        }
        let _guard = enter(record.number, index);
        match contain(|| machine.apply(context, library, record.payload, replies)) {
            Ok(Ok(())) => Ok(record),
            Ok(Err(error)) => skip_undecodable(library, index, &error, replies).map(|()| record),
            Err(panic) => Err(Fault::Panic { index, panic }),
        }
    }

    /// Applies the wake that was taken last. [`crate::service::wakes`] explains its kinds.
    fn wake(
        &mut self,
        entry: &Entry,
        payload: &[u8],
        machine: &mut dyn Machine,
        context: &mut Context,
    ) -> Result<(), Fault> {
        let wake = self.kind_of_wake(entry, payload);
        context.set_wake(Some(wake));
        contain(|| machine.wake(context))
            .map_err(|panic| Fault::Panic { index: self.index, panic: format!("in `wake`: {panic}") })?;
        if wake != Wake::Void {
            self.last_wake =
                Some(if context.has_claimed_timer() { WakeEnd::OneTimer } else { WakeEnd::Other });
        }
        Ok(())
    }

    fn kind_of_wake(&self, entry: &Entry, payload: &[u8]) -> Wake {
        match payload.try_into() {
            Ok(time) => Wake::AfterFailure(u64::from_le_bytes(time)),
            Err(_) if self.index == entry.header.first_index => Wake::First,
            Err(_) if matches!(self.last_wake, Some(WakeEnd::Skipped(_))) => Wake::Void,
            Err(_) => Wake::Further,
        }
    }

    /// Like [`Interpreter::apply_next`], for a record that the group has skipped.
    pub(crate) fn skip_next<'e>(
        &mut self,
        entry: &'e Entry,
        machine: &mut dyn Machine,
        context: &mut Context,
        replies: &mut BytesMut,
    ) -> Result<RecordRef<'e>, Fault> {
        let record = self.take_next(entry)?;
        context.set_record(self.index, record.number);
        if entry.header.kind == EntryKind::Wake {
            context.set_wake(Some(self.kind_of_wake(entry, record.payload)));
            self.last_wake = Some(WakeEnd::Skipped(self.numbering.time));
        }
        contain(|| machine.skip(context, replies))
            .map_err(|panic| Fault::Panic { index: self.index, panic })?;
        Ok(record)
    }

    /// Takes the next record, and gives it the next log index.
    #[inline]
    pub(crate) fn take_next<'e>(&mut self, entry: &'e Entry) -> Result<RecordRef<'e>, Fault> {
        let record = records_in(&entry.body[entry.body.len() - self.rest_bytes..])
            .next()
            .expect("the caller has asked `has_records`")
            .map_err(|error| {
                Fault::Inconsistent(format!("invalid records in entry {}: {error}", entry.id()))
            })?;
        self.rest_bytes -= record.encoded_bytes();
        self.index += 1;
        self.check_end(entry)?;
        Ok(record)
    }

    /// Commits what was applied to a state on disk.
    pub(crate) fn commit(&self, machine: &mut dyn Machine) -> Result<(), Fault> {
        self.with_store(machine, |machine, version| machine.commit(version))
    }

    /// Like [`Interpreter::commit`], unless the store can keep its transaction open.
    pub(crate) fn commit_if_due(&self, machine: &mut dyn Machine) -> Result<(), Fault> {
        self.with_store(machine, |machine, version| {
            if !machine.postpone_commit(version) {
                machine.commit(version);
            }
        })
    }

    /// See [`Machine::remove_purged_outputs`].
    pub(crate) fn remove_purged_outputs(&self, machine: &mut dyn Machine) -> Result<(), Fault> {
        self.with_store(machine, |machine, version| machine.remove_purged_outputs(version))
    }

    fn with_store(&self, machine: &mut dyn Machine, work: fn(&mut dyn Machine, u32)) -> Result<(), Fault> {
        machine.follow_library(self.version_entry.versions.library);
        machine.follow_token(self.numbering.token);
        contain(|| work(machine, self.version_entry.versions.service))
            .map_err(|panic| Fault::Panic { index: self.index, panic })
    }

    /// Asks the service for the log time of its next wake.
    pub(crate) fn next_wake(&self, machine: &dyn Machine) -> Result<Option<u64>, Fault> {
        let index = self.numbering.last_index;
        contain(|| machine.next_wake(self.version_entry.versions.service))
            .map_err(|panic| Fault::Panic { index, panic: format!("in `next_wake`: {panic}") })
    }

    /// Checks that an entry has as many records as its header says.
    #[inline]
    fn check_end(&self, entry: &Entry) -> Result<(), Fault> {
        let (index, last) = (self.index, self.numbering.last_index);
        if self.has_records() == (index < last) {
            return Ok(());
        }
        Err(Fault::Inconsistent(format!(
            "entry {} does not end at log index {last}, as its header says",
            entry.id()
        )))
    }
}

/// Checks that this build supports the versions of a version entry or of a snapshot.
pub(crate) fn check_versions(versions: Versions, machine: &dyn Machine) -> Result<(), Fault> {
    unsupported_reason(Versions::supported(machine.version()), versions)
        .map(Fault::outdated)
        .map_or(Ok(()), Err)
}

/// Handles a committed command that this build cannot decode. Other replicas may have applied the command, so that is a fault. But release
/// 0.1 skipped such a command, and told the client. In a log without a version entry, this build does the same.
#[cold]
fn skip_undecodable(
    library: u32,
    index: u64,
    error: &CodecError,
    replies: &mut BytesMut,
) -> Result<(), Fault> {
    if library > 0 && !planted::is(Bug::SkipUnreadable) {
        crate::sometimes!("a node cannot decode a committed command, and stops");
        return Err(Fault::Misfit(Stopped::Undecodable { index, cause: error.to_string() }));
    }
    push_reply(replies, Err(&format!("no replica can decode the command, which had no effect: {error}")));
    Ok(())
}
