//! Begins and ends one entry. Its records come in between.

use bytes::BytesMut;

use super::{AppliedEntry, CommittedEntry};
use crate::format::codec::{Bincode, Codec};
use crate::format::drain::Order;
use crate::format::entry::Entry;
use crate::format::identity::Membership;
use crate::format::note::Note;
use crate::format::record::records_in;
use crate::format::reply::push_reply;
use crate::format::versions::VersionEntry;
use crate::replica::copy_for_leader;
use crate::replica::digests::EntryDigest;
use crate::replica::guard::Standpoint;
use crate::replica::interpreter::{Effect, Fault, Interpreter};
use crate::replica::replies::{ReplyCollector, session_time};
use crate::replica::{AppliedState, lock, or_halt};
use crate::service::machine::Machine;
use crate::session::{Aging, KeyBudgets, Opened, Opening, SessionTable, WhenFull};

/// One entry, and how far it has been applied.
pub(in crate::replica) struct Step {
    /// Whether this replica was a member at this entry. If not, it must ask which records were skipped.
    pub(super) standpoint: Standpoint,
    pub(super) entry: Entry,
    pub(super) interpreter: Interpreter,
    pub(super) effect: Effect,
    pub(super) replies: ReplyCollector,
    /// `None` if the audit is off, or if the entry has no valid records.
    pub(super) digest: Option<EntryDigest>,
}

impl Step {
    /// Begins to apply the next entry. After that, [`Step::apply_records`] applies the records of the entry. Returns `None` if the entry
    /// does not fit the state.
    #[inline]
    pub(super) fn begin(
        applying: &AppliedState,
        machine: &mut dyn Machine,
        committed: CommittedEntry,
    ) -> Option<Step> {
        let CommittedEntry { entry, is_awaited } = committed;
        // The entry continues the position at which the last one has ended.
        let (last, numbering, before, standpoint) = {
            let position = lock(&applying.position);
            let standpoint = match entry.header.kind.holds_records() {
                true => {
                    applying.gate.standpoint(&position.membership, position.version_entry.versions.library)
                }
                false => Standpoint::Member,
            };
            (position.last, position.numbering, position.version_entry, standpoint)
        };
        if let Some(last) = last {
            assert!(
                entry.header.raft_index == last.raft_index + 1,
                "cannot apply entry {} after {last}: entries must be applied in order and without gaps",
                entry.id()
            );
        } else {
            applying.keep_initial_state(machine);
        }
        // The interpreter says what the entry does.
        let mut interpreter = Interpreter::after(numbering, before);
        let effect = match interpreter.begin(&entry, machine) {
            Err(Fault::Misfit(reason)) => {
                applying.note_misfit(reason);
                return None;
            }
            begun => or_halt(begun),
        };
        let Interpreter { numbering: after, version_entry, .. } = interpreter;
        // The sessions follow. The replies to commands reach them later, in `apply_records`.
        let when_full = WhenFull::of(before.versions.library);
        let mut replies = ReplyCollector::new(is_awaited, when_full);
        match effect {
            Effect::None => {}
            Effect::Barrier => {
                if before.versions.library >= 1 {
                    lock(&applying.sessions).lead(after.token);
                }
                copy_for_leader::begin(applying, machine, after, version_entry);
            }
            Effect::Sessions => {
                let mut sessions = lock(&applying.sessions);
                open_sessions(&mut sessions, &entry, after.time, when_full, &mut replies.batch);
                *lock(&applying.drain) = sessions.sessions().drain;
            }
            Effect::Version => {
                or_halt(interpreter.commit(machine));
                announce_versions(applying, version_entry);
                if version_entry.versions.service > before.versions.service {
                    applying.telemetry.end_alarm(crate::replica::migration::ALARM);
                }
                lock(&applying.sessions).apply_versions(before, version_entry);
            }
            // A replay can apply the log in either model. But this replica may come to lead.
            Effect::Commands => assert!(
                entry.header.kind == machine.model().entry_kind(),
                "entry {} holds {:?}, which a service of the {} model cannot apply: start a service of the log's model",
                entry.id(),
                entry.header.kind,
                machine.model()
            ),
            Effect::Wake => crate::sometimes!("a replica applies a wake"),
        }
        let is_audited = applying.digests.is_some() && matches!(effect, Effect::Commands | Effect::Wake);
        Some(Step {
            standpoint,
            entry,
            interpreter,
            effect,
            replies,
            digest: is_audited.then(EntryDigest::default),
        })
    }

    /// Moves the position to the end of the entry.
    #[inline]
    pub(super) fn finish(self, applying: &AppliedState, machine: &mut dyn Machine) -> AppliedEntry {
        let Step { entry, interpreter, effect, replies, digest, .. } = self;
        let Interpreter { numbering: after, version_entry, .. } = interpreter;
        assert_eq!(interpreter.index, after.last_index, "an entry ends only after its last record");
        // The records may have set or cancelled timers.
        applying.update_next_wake(&interpreter, machine);
        // The audit gets the digest of the whole entry.
        if let Some((digests, digest)) = applying.digests.as_ref().zip(digest) {
            // The mark comes first. Otherwise another replica could ask between the two steps, and hear that there is none.
            if digests.has_mark(entry.header.first_index - 1, after.last_index) {
                or_halt(interpreter.commit(machine));
                digests.mark(after.last_index, machine, version_entry.versions.service);
            }
            digests.add(after.last_index, digest);
        }
        // From here on, a snapshot covers the entry.
        let membership = Membership::of(&entry);
        let mut position = lock(&applying.position);
        if let Some(membership) = membership {
            position.membership = membership;
            position.membership_at = Some(entry.id());
        }
        position.last = Some(entry.id());
        position.numbering = after;
        position.version_entry = version_entry;
        drop(position);
        let first_index = match effect {
            Effect::None | Effect::Barrier => None,
            Effect::Sessions | Effect::Version => Some(after.last_index + 1),
            Effect::Commands | Effect::Wake => Some(entry.header.first_index),
        };
        AppliedEntry { first_index, replies: replies.finish() }
    }
}

fn announce_versions(applying: &AppliedState, VersionEntry { versions, hold, .. }: VersionEntry) {
    // A node may hold thousands of groups, and one line for each would flood the log.
    if applying.telemetry.is_of_first_group() {
        tracing::info!(
            library = versions.library,
            service = versions.service,
            hold,
            "these versions are in force from here on"
        );
    }
}

fn open_sessions(
    table: &mut SessionTable,
    entry: &Entry,
    time: u64,
    when_full: WhenFull,
    replies: &mut BytesMut,
) {
    let records = records_in(&entry.body).map(|record| {
        record.unwrap_or_else(|e| panic!("invalid records in session entry {}: {e}", entry.id()))
    });
    let mut records = records.peekable();
    // An aging says how much of this entry's own time counts, so it comes first.
    if let Some(record) = records.next_if(|record| record.number == Aging::NUMBER) {
        let aging = Bincode::decode(record.payload);
        table.set_aging(aging.unwrap_or_else(|e| panic!("invalid aging in entry {}: {e}", entry.id())));
    }
    table.advance(session_time(time));
    for record in records {
        if record.number == KeyBudgets::NUMBER {
            let budgets = KeyBudgets::decode(record.payload);
            table.set_budgets(budgets.unwrap_or_else(|| panic!("invalid budgets in entry {}", entry.id())));
            continue;
        }
        if record.number == Order::NUMBER {
            let order = Bincode::decode(record.payload);
            table
                .drain_mut()
                .take(order.unwrap_or_else(|e| panic!("invalid order in entry {}: {e}", entry.id())));
            continue;
        }
        let opened = if let Some(Note::Close(session)) = Note::of(record) {
            table.close(session);
            Opened::Gone
        } else {
            let opening = Bincode::decode::<Opening>(record.payload)
                .unwrap_or_else(|e| panic!("invalid session opening in entry {}: {e}", entry.id()));
            table.open(&opening, time, when_full)
        };
        push_reply(replies, Ok(&Bincode::encode(&opened).expect("the result of an opening is plain data")));
    }
}
