//! Admits the commands that have a [key](crate::client::OnceKey), and plans the entries by which keys age and leave.
//!
//! A copy of all keys would double their memory. So the leader asks its own replica, and itself keeps only the keys in flight:
//!
//! 1. A key that enters the log is in flight.
//! 2. Before each batch, the leader drops those that its replica has applied.
//! 3. A repair may take the replica back to a snapshot. Until it has caught up, it lacks keys, and the leader puts off all unknown ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;

use super::{Decision, LeaderState, Plan, final_refusal};
use crate::format::codec::{Bincode, Codec};
use crate::format::entry::EntryKind;
use crate::format::note::Note;
use crate::format::once::Once;
use crate::format::record::{Number, RecordRef, push_record};
use crate::peers::key_memory::KeyRoom;
use crate::planted::{self, Bug};
use crate::ports::runtime::lock;
use crate::ports::transport::Outcome;
use crate::ports::transport::outcome::not_committed;
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::refusal_wire::NO_KEYS_YET;
use crate::session::{Aging, EXPIRY_MS_MAX, Known, SessionTable};

const BUDGET_FULL: &str =
    "the budget for plain and timed keys is full: try again later, or raise it with `lovebird keys`";

const MEMORY_FULL: &str = "the memory for idempotency keys is full: try again later. Keys that carry their time, such as a UUIDv7, \
                           need it only for two minutes";

const MEMORY_FULL_FOR_CLOCK: &str = "the memory for idempotency keys is full, and the time in this key is too far from the cluster's to let \
                                     it leave early: make each key just before its first attempt, and check the clocks";

const TOO_OLD: &str = "the key is too old: its request may have taken effect before, and does not now";

const NO_TIME: &str = "the group has forgotten some keys early, and this client is too old to show that its key is not among them: \
                       upgrade it";

/// See the module.
pub(super) struct Keys {
    applied: Arc<Mutex<SessionTable>>,
    /// `applied` must have the commands up to this log index.
    needed: u64,
    /// For the first 64 bits of each key in flight: its last command, and the log index of that.
    in_flight: BTreeMap<[u32; 2], (Once, u64)>,
    room: KeyRoom,
    /// The number of the last item of the current batch that was put off, and its refusal.
    put_off: Option<(Number, Refusal)>,
}

impl Keys {
    pub(super) fn new(applied: Arc<Mutex<SessionTable>>, needed: u64) -> Keys {
        Keys { applied, needed, in_flight: BTreeMap::new(), room: KeyRoom::ForAll, put_off: None }
    }

    #[inline]
    pub(super) fn begin_batch(&mut self) {
        self.put_off = None;
        if !self.in_flight.is_empty() {
            self.needed = self.needed.max(lock(&self.applied).reached());
            self.in_flight.retain(|_, (_, index)| *index > self.needed);
        }
    }

    pub(super) fn enter(&mut self, key: Once, index: u64) {
        self.in_flight.insert([key.id[0], key.id[1]], (key, index));
    }

    /// A batch remembers only how far it has come. So no item may overtake one that its caller will send again.
    pub(super) fn note_refusal(&mut self, record: RecordRef<'_>, refusal: &Refusal) {
        if refusal.may_pass() && matches!(Note::of(record), Some(Note::Item(..))) {
            self.put_off = Some((record.number, refusal.clone()));
        }
    }

    fn in_flight(&self, key: &Once) -> Option<Known> {
        let (last, _) = self.in_flight.get(&[key.id[0], key.id[1]])?;
        Some(match last.item {
            Some(item) if key.item.is_some() && (key.id, key.note) == (last.id, last.note) => {
                Known::Through(item.place)
            }
            _ => Known::Whole,
        })
    }
}

impl LeaderState {
    /// Sets how much room the members have for new keys.
    #[inline]
    pub(in crate::write) fn set_key_room(&mut self, room: KeyRoom) {
        self.keys.room = room;
    }

    /// Checks whether the command of a record with this key is new, and may enter the log.
    pub(super) fn admit_key(&self, key: &Once, record: RecordRef<'_>) -> Result<(), Decision> {
        let refuse = |outcome| Err(Decision::Refused(outcome));
        let versions = self.version_entry.versions;
        if !versions.allow_once_keys() {
            let refusal = Refusal::new(NO_KEYS_YET, self.version_entry.hold.is_none());
            return refuse(Outcome::NotCommitted(refusal.with_code(Code::NoKeysYet)));
        }

        // Look for an earlier attempt. The replica tells a duplicate its reply, or that the key belongs to another request.
        let now = self.sessions.aging.at(self.time);
        let (known, count) = match self.keys.in_flight(key) {
            Some(known) => (known, 0),
            None => {
                let table = lock(&self.keys.applied);
                if table.reached() < self.keys.needed {
                    return refuse(not_committed("the leader is loading its keys again; try again"));
                }
                (table.keys().known(key, &now), table.keys().count() + self.keys.in_flight.len() as u64)
            }
        };
        let continues_batch =
            matches!((known, key.item), (Known::Through(last), Some(item)) if last < item.place);
        if known != Known::Not && !continues_batch {
            return Err(Decision::Duplicate(record.number, Note::of(record)));
        }
        if let Some((_, refusal)) = self.keys.put_off.as_ref().filter(|(number, _)| *number == record.number)
        {
            return refuse(Outcome::NotCommitted(refusal.clone()));
        }
        let Some(life) = now.life_of(key) else { return refuse(Outcome::ReplyGone { index: 0 }) };
        if u64::from(life) > EXPIRY_MS_MAX / 1000 {
            return refuse(final_refusal("a key can be remembered for at most 366 days"));
        }
        if continues_batch {
            return Ok(());
        }

        // The group does not know the key. But an earlier attempt may still have run, under a key that has left, or in a session.
        if now.may_have_evicted(key) {
            crate::sometimes!("a key is refused because it may have left early");
            let reason = if key.note.more_hash == 0 { NO_TIME } else { TOO_OLD };
            return refuse(Outcome::NotCommitted(Refusal::permanent(reason).with_code(Code::KeyTooOld)));
        }
        if key.item.is_some_and(|item| self.sessions.may_hold_batch(item.name_prefix)) {
            crate::sometimes!("the retry of a batch is sent to the session of its first attempt");
            return refuse(Outcome::Expired);
        }

        // The key is new, and needs room. Replicas before version 9 count the keys, too.
        let budgets = self.sessions.budgets;
        let reason = match self.keys.room {
            _ if !versions.allow_notes() && count >= budgets.keys => BUDGET_FULL,
            _ if !versions.allow_notes() || count < budgets.assured_keys() => return Ok(()),
            KeyRoom::ForAll => return Ok(()),
            KeyRoom::ForShortStays if now.may_evict(key) => return Ok(()),
            KeyRoom::ForShortStays if key.note.stamp > 0 => MEMORY_FULL_FOR_CLOCK,
            KeyRoom::ForShortStays | KeyRoom::None => MEMORY_FULL,
        };
        crate::sometimes!("a key is refused because there is no memory for it");
        refuse(Outcome::NotCommitted(Refusal::permanent(reason).with_code(Code::SessionsFull)))
    }

    /// Plans an entry that lets the oldest keys leave, up to this part of their memory. The entry also frees the keys that have ended.
    pub(in crate::write) fn evict_keys(&mut self, part: f64, now: u64) -> Plan {
        let mut aging = self.sessions.aging;
        self.time = self.time.max(now);
        let table = lock(&self.keys.applied);
        // A replica that lacks keys does not know their times.
        if table.reached() >= self.keys.needed {
            let bytes = table.keys().bytes() as f64 * part;
            aging.evicted = table.keys().eviction(&aging.at(self.time), bytes as u64);
        }
        drop(table);
        crate::sometimes!(aging != self.sessions.aging, "a leader lets keys leave early");
        self.set_aging(aging)
    }

    /// Moves log time to `now`, although nodes have seen it come only to `seen`. Returns the entry that keeps keys and sessions from aging
    /// by the rest, if the group has any.
    pub(in crate::write) fn jump(&mut self, seen: u64, now: u64) -> Option<Plan> {
        let mut aging = self.sessions.aging;
        let has_keys = || {
            let table = lock(&self.keys.applied);
            table.keys().count() > 0 || table.reached() < self.keys.needed || !self.keys.in_flight.is_empty()
        };
        let has_anything = self.sessions.open_count() > 0 || aging != Aging::default() || has_keys();
        if !has_anything || !self.version_entry.versions.allow_notes() || planted::is(Bug::AgeByJumps) {
            return None;
        }
        crate::sometimes!("log time jumps, and keys do not age by it");
        // The working sessions have aged to `self.time` already, even if no entry says so. Seen time must not fall below that.
        aging.unseen += now.saturating_sub(seen.max(self.time));
        self.time = self.time.max(now);
        Some(self.set_aging(aging))
    }

    fn set_aging(&mut self, aging: Aging) -> Plan {
        self.sessions.aging = aging;
        self.sessions.advance(self.time);
        let mut body = BytesMut::new();
        push_record(&mut body, Aging::NUMBER, &Bincode::encode(&aging).expect("an aging is plain data"));
        Plan::without_callers(self.entry(EntryKind::Sessions, Bincode::ID, body.freeze(), 0))
    }
}
