//! The rules that decide whether a command may enter the log. The decision depends only on the commands that have entered the log before.

use std::collections::{BTreeSet, VecDeque};
use std::hash::Hasher;

use serde::{Deserialize, Deserializer, Serialize};

use crate::format::drain::Drain;
use crate::format::versions::VersionEntry;
use crate::planted::{self, Bug};

use super::once::Aging;
use super::shared_map::{SharedMap, SharedSet};
use super::{
    CLIENTS_MAX, COMMANDS_MAX, GONE_NAMES_MAX, KEY_BYTES, KEY_COMMAND_BYTES, KeyBudgets, Links, Number,
    Opened, Opening, Order, SESSIONS_MAX_0_1, batch_name,
};

/// Says what happens if there is no memory for a new session or command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// Removes the sessions that were idle for the longest time, even if they have not expired.
    Forget,
    /// Refuses the new session or command.
    Refuse,
}

impl WhenFull {
    /// Returns the rule that applies if `library` is the library version in the log.
    pub(crate) fn of(library: u32) -> WhenFull {
        let forgets = library == 0 || planted::is(Bug::ForgetSessions);
        if forgets { WhenFull::Forget } else { WhenFull::Refuse }
    }
}

/// Maximum number of sessions if the rule [`WhenFull::Forget`] applies. When the maximum is reached, a new session replaces the session
/// that was idle for the longest time.
fn sessions_max() -> usize {
    if planted::is(Bug::ForgetSessions) { 10 } else { SESSIONS_MAX_0_1 }
}

/// The decision about a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The command is new and may enter the log.
    New,
    /// The command has entered the log before, and the client may still ask for its reply.
    Duplicate,
    /// The client has said that it no longer needs the reply to this command. So the command is refused, no matter whether it has entered
    /// the log before.
    Settled,
    /// The command is too early: an earlier command of its session has not entered the log yet.
    Early,
    /// The session does not exist: the session has expired, or belongs to another cluster.
    Expired,
    /// There is no memory to remember one more command.
    Full,
}

/// One session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    name: String,
    order: Order,
    /// Expiry time in nanoseconds.
    expiry: u64,
    /// Seen time of the session's last use.
    used: u64,
    /// The client no longer needs replies to commands with a lower sequence number.
    lowest: u64,
    /// The highest sequence number that has entered the log.
    last: u64,
    /// The sequence numbers that have entered the log, from `lowest` upwards. Used only by unordered sessions.
    entered: BTreeSet<u64>,
}

impl Session {
    /// The seen time at which the session expires, unless a client uses the session earlier.
    fn expires(&self) -> u64 {
        self.used.saturating_add(self.expiry)
    }

    /// Whether the session has no name and no command yet. Such a session can be removed without harm: its client simply opens another
    /// session.
    fn is_unused(&self) -> bool {
        self.last == 0 && self.name.is_empty()
    }

    /// Number of commands that the session remembers.
    fn held(&self) -> usize {
        match self.order {
            Order::Ordered => (self.last + 1 - self.lowest) as usize,
            Order::Unordered => self.entered.len(),
        }
    }

    /// Whether [`Session::held`] grows if this command enters the log.
    fn grows_with(&self, number: Number) -> bool {
        let lowest = self.lowest.max(number.lowest());
        match self.order {
            Order::Ordered => (self.last.max(number.sequence) + 1 - lowest) as usize > self.held(),
            Order::Unordered => self.entered.first().is_none_or(|oldest| *oldest >= lowest),
        }
    }
}

/// The result of [`Sessions::enter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionUpdate {
    /// The client no longer needs replies to commands with a lower sequence number.
    pub(crate) lowest: u64,
    /// The sessions that were removed to free memory.
    pub(crate) evicted: Vec<u64>,
}

/// All sessions at one point in the log; see the parent module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    /// The next session gets this id plus 1.
    last_id: u64,
    live: SharedMap<u64, Session>,
    /// Number of remembered commands in all sessions.
    held: usize,
    names: SharedMap<String, u64>,
    /// Expiry time and id of each session.
    expiries: SharedSet<(u64, u64)>,
    /// For each session: the time of its last use, and its id. The session that was idle for the longest time comes first.
    uses: SharedSet<(u64, u64)>,
    gone: SharedSet<String>,
    /// The names in `gone`, in the order in which their sessions expired.
    gone_in_order: VecDeque<String>,
    #[serde(skip)]
    keys: Keys,
    /// Opening time and id of each session that has no name and no command yet. This field is computed from `live`, and is not part of
    /// snapshots.
    #[serde(skip)]
    unused: SharedSet<(u64, u64)>,
    /// A snapshot has these after the sessions, if its version allows links.
    #[serde(skip)]
    pub(crate) links: Links,
    /// The last number of the names in `gone`. `None` before version 4. A snapshot has them after the links.
    #[serde(skip)]
    pub(super) last_numbers: Option<SharedMap<String, u64>>,
    /// A snapshot has these in a section.
    #[serde(skip)]
    pub(crate) budgets: KeyBudgets,
    /// This has a section, too.
    #[serde(skip)]
    pub(crate) drain: Drain,
    /// And so has this.
    #[serde(skip)]
    pub(crate) aging: Aging,
}

/// Total length of the names, and total number of remembered commands, in all sessions with a name. These totals are computed from the
/// sessions, and are not part of snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Keys {
    name_bytes: usize,
    held: usize,
}

impl Sessions {
    /// Whether this name has a session, or had one that has expired.
    pub(crate) fn knows_name(&self, name: &str) -> bool {
        self.names.contains_key(name) || self.gone.contains_key(name)
    }

    /// Whether this is the name of a batch whose key is stored for another request. Only the leader asks.
    pub(crate) fn has_other_request(&self, name: &str) -> bool {
        let Some(key) = batch_name::key_part(name) else { return false };
        !self.names.contains_key(name)
            && self.names.iter_from(&key.to_owned()).next().is_some_and(|(other, _)| other.starts_with(key))
    }

    /// Whether a session may hold the batch whose name begins like this. Only the leader asks.
    pub(crate) fn may_hold_batch(&self, name_prefix: u32) -> bool {
        if self.names.len() == 0 {
            return false;
        }
        let start = batch_name::start_of(name_prefix);
        self.names.iter_from(&start).next().is_some_and(|(name, _)| name.starts_with(&start))
    }

    /// Number of open sessions.
    pub(crate) fn open_count(&self) -> usize {
        self.live.len()
    }

    /// Reads the sessions from a snapshot, and computes the derived fields.
    pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut sessions = Sessions::deserialize(deserializer)?;
        for (id, session) in sessions.live.iter() {
            if session.is_unused() {
                sessions.unused.insert((session.used, *id), ());
            } else if !session.name.is_empty() {
                sessions.keys.name_bytes += session.name.len();
                sessions.keys.held += session.held();
            }
        }
        Ok(sessions)
    }

    /// Calculates a hash of `unique`. The ids of the next sessions start after this hash. The numbers in `unique` must be new in each call,
    /// even if this cluster replaces an older cluster. Otherwise, a new session could get the id of an older session that a client still
    /// uses.
    pub(crate) fn begin(&mut self, unique: &[u64]) {
        let mut hash = fnv::FnvHasher::default();
        unique.iter().for_each(|part| hash.write(&part.to_le_bytes()));
        self.begin_after(hash.finish());
    }

    /// Like [`Sessions::begin`], with the finished hash.
    pub(crate) fn begin_after(&mut self, hash: u64) {
        // The highest bit is 0, so later ids cannot overflow.
        self.last_id = hash >> 1;
    }

    /// Applies a version entry. In version 0 of the library, all clusters used the same session ids. So when the log changes to a later
    /// version, [`Sessions::begin`] chooses new ids for the next sessions.
    pub(crate) fn apply_versions(&mut self, before: VersionEntry, after: VersionEntry) {
        if before.versions.library == 0 && after.versions.library > 0 {
            self.begin(&[after.cluster_key]);
        }
        if after.versions.allow_once_keys() {
            self.last_numbers.get_or_insert_default();
        }
    }

    /// Advances log time, and removes the sessions that have expired. Returns their ids.
    pub(crate) fn advance(&mut self, time: u64) -> Vec<u64> {
        let time = self.aging.seen(time);
        let mut expired = Vec::new();
        while let Some((expires, session)) = self.expiries.first_key().copied() {
            if expires >= time {
                break;
            }
            crate::sometimes!("a session expires");
            self.end(session);
            expired.push(session);
        }
        expired
    }

    /// Opens a session at log time `time`, or finds an open session by its name. Also returns the session that was removed to free memory,
    /// if any.
    pub(crate) fn open(
        &mut self,
        opening: &Opening,
        time: u64,
        when_full: WhenFull,
    ) -> (Opened, Option<u64>) {
        let time = self.aging.seen(time);
        if !opening.name.is_empty() {
            if let Some(session) = self.names.get(&opening.name).copied() {
                crate::sometimes!("a session is found again by its name");
                self.touch(session, time);
                return (Opened::Session(session), None);
            }
            let may_continue =
                self.last_numbers.as_ref().is_some_and(|names| names.contains_key(&opening.name));
            if self.gone.contains_key(&opening.name) && !may_continue {
                crate::sometimes!("the name of a session that has expired is refused");
                return (Opened::Gone, None);
            }
        }
        let evicted = match when_full {
            WhenFull::Forget if self.live.len() >= sessions_max() => self.uses.first_key(),
            WhenFull::Refuse if !self.has_room_for(opening) => match self.unused.first_key() {
                Some(unused) if opening.name.is_empty() => Some(unused),
                _ => {
                    crate::sometimes!("a session is refused since there is no memory for it");
                    return (Opened::Full, None);
                }
            },
            WhenFull::Forget | WhenFull::Refuse => None,
        };
        let evicted = evicted.map(|(_, session)| *session);
        if let Some(session) = evicted {
            crate::sometimes!("a session is evicted to make room for another");
            self.end(session);
        }
        // An expired name continues above its last number.
        let last = self.last_numbers.as_mut().and_then(|names| names.remove(&opening.name));
        if last.is_some() {
            self.gone.remove(&opening.name);
            self.gone_in_order.retain(|name| *name != opening.name);
        }
        let last = last.unwrap_or(0);
        self.last_id += 1;
        let expiry = opening.expiry_ms.saturating_mul(1_000_000);
        let session = Session {
            name: opening.name.clone(),
            order: opening.order,
            expiry,
            used: time,
            lowest: last + 1,
            last,
            entered: BTreeSet::new(),
        };
        if session.name.is_empty() {
            self.unused.insert((time, self.last_id), ());
        } else {
            self.keys.name_bytes += session.name.len();
            self.names.insert(session.name.clone(), self.last_id);
        }
        self.expiries.insert((session.expires(), self.last_id), ());
        self.uses.insert((session.used, self.last_id), ());
        self.live.insert(self.last_id, session);
        (Opened::Session(self.last_id), evicted)
    }

    /// Ends a session whose client has left. A name belongs to no client, so its session stays. Returns whether the session has ended.
    pub(crate) fn close(&mut self, session: u64) -> bool {
        let is_closed = self.live.get(&session).is_some_and(|session| session.name.is_empty());
        if is_closed {
            crate::sometimes!("a session is closed");
            self.end(session);
        }
        is_closed
    }

    fn has_room_for(&self, opening: &Opening) -> bool {
        if opening.name.is_empty() {
            return self.live.len() - self.names.len() < CLIENTS_MAX;
        }
        self.names_have_room(KEY_BYTES + 2 * opening.name.len() + KEY_COMMAND_BYTES)
    }

    fn names_have_room(&self, bytes: usize) -> bool {
        (self.key_bytes() + bytes) as u64 <= self.budgets.name_bytes
    }

    /// Memory that sessions with a name take, in bytes.
    pub(super) fn key_bytes(&self) -> usize {
        self.names.len() * KEY_BYTES + 2 * self.keys.name_bytes + self.keys.held * KEY_COMMAND_BYTES
    }

    /// Decides whether a command of a session may enter the log now.
    pub(crate) fn admit(&self, number: Number, when_full: WhenFull) -> Admission {
        match self.check_order(number) {
            Admission::New if when_full == WhenFull::Refuse && !self.has_room_in(number) => Admission::Full,
            admission => admission,
        }
    }

    /// Whether there is memory for one more command of an open session. If the session forgets an older command at the same time, no
    /// additional memory is needed. An ordered session without a name always has memory for one more command, because it stores only two
    /// numbers for all its commands.
    fn has_room_in(&self, number: Number) -> bool {
        let session = self.live.get(&number.session).expect("the session is open");
        let has_room = match session.name.is_empty() {
            true => session.order == Order::Ordered || self.held - self.keys.held < COMMANDS_MAX,
            false => self.names_have_room(KEY_COMMAND_BYTES),
        };
        has_room || !session.grows_with(number)
    }

    /// Whether a session takes a range of commands ([`Number::continues`]) as a whole. If it admits the first command, it admits them
    /// all. [`Sessions::enter`] for the last command then has the same effect as for each command in turn.
    pub(crate) fn takes_ranges(&self, session: u64, when_full: WhenFull) -> bool {
        let is_plain = |session: &Session| session.order == Order::Ordered && session.name.is_empty();
        when_full == WhenFull::Refuse && self.live.get(&session).is_some_and(is_plain)
    }

    fn check_order(&self, number: Number) -> Admission {
        let Some(session) = self.live.get(&number.session) else { return Admission::Expired };
        let sequence = number.sequence;
        if sequence < session.lowest {
            return Admission::Settled;
        }
        match session.order {
            _ if planted::is(Bug::AdmitDuplicates) && sequence <= session.last => Admission::New,
            Order::Ordered if sequence <= session.last => Admission::Duplicate,
            Order::Ordered if sequence == (session.last + 1).max(number.lowest()) => Admission::New,
            Order::Ordered => Admission::Early,
            Order::Unordered if session.entered.contains(&sequence) => Admission::Duplicate,
            Order::Unordered => Admission::New,
        }
    }

    /// Records that an admitted command has entered the log at log time `time`.
    ///
    /// # Panics
    /// Panics if the session is not open.
    pub(crate) fn enter(&mut self, number: Number, time: u64, when_full: WhenFull) -> SessionUpdate {
        if let Some(session) = self.live.get(&number.session)
            && session.is_unused()
        {
            self.unused.remove(&(session.used, number.session));
        }
        self.touch(number.session, self.aging.seen(time));
        let session = self.live.get_mut(&number.session).expect("a command enters an open session");
        let before = session.held();
        session.last = session.last.max(number.sequence);
        session.lowest = session.lowest.max(number.lowest());
        if planted::is(Bug::SettleEarly) {
            session.lowest = session.last;
        }
        if session.order == Order::Unordered {
            session.entered.insert(number.sequence);
            while session.entered.first().is_some_and(|first| *first < session.lowest) {
                session.entered.pop_first();
            }
        }
        let (lowest, after) = (session.lowest, session.held());
        if !session.name.is_empty() {
            self.keys.held = self.keys.held + after - before;
        }
        self.held = self.held + after - before;
        let mut evicted = Vec::new();
        while when_full == WhenFull::Forget && self.held > COMMANDS_MAX {
            // One session alone cannot remember so many commands. So another session exists, and can be removed.
            let Some(other) = self.least_recently_used().find(|other| *other != number.session) else {
                break;
            };
            crate::sometimes!("a session is evicted since all hold too many commands");
            self.end(other);
            evicted.push(other);
        }
        SessionUpdate { lowest, evicted }
    }

    /// Whether this command has entered the log. The result is reliable only while the client may still ask for the reply.
    pub(super) fn has_entered(&self, number: Number) -> bool {
        self.live.get(&number.session).is_some_and(|session| match session.order {
            Order::Ordered => number.sequence <= session.last,
            Order::Unordered => session.entered.contains(&number.sequence),
        })
    }

    /// Number of remembered commands in sessions with a name.
    pub(crate) fn held_by_names(&self) -> usize {
        self.keys.held
    }

    /// Whether an open session has a name.
    pub(crate) fn has_name(&self, session: u64) -> bool {
        self.live.get(&session).is_some_and(|session| !session.name.is_empty())
    }

    /// All sessions, ordered by the time of their last use. The session that was idle for the longest time comes first.
    pub(crate) fn least_recently_used(&self) -> impl Iterator<Item = u64> {
        self.uses.iter().map(|((_, session), ())| *session)
    }

    fn touch(&mut self, id: u64, time: u64) {
        let Some(session) = self.live.get_mut(&id) else { return };
        if time != session.used {
            self.expiries.remove(&(session.expires(), id));
            self.uses.remove(&(session.used, id));
            session.used = time;
            self.expiries.insert((session.expires(), id), ());
            self.uses.insert((session.used, id), ());
        }
    }

    fn end(&mut self, id: u64) {
        let Some(session) = self.live.remove(&id) else { return };
        self.expiries.remove(&(session.expires(), id));
        self.uses.remove(&(session.used, id));
        self.unused.remove(&(session.used, id));
        self.held -= session.held();
        if session.name.is_empty() {
            return;
        }
        self.keys.held -= session.held();
        self.keys.name_bytes -= session.name.len();
        self.names.remove(&session.name);
        self.gone.insert(session.name.clone(), ());
        if let Some(names) = &mut self.last_numbers {
            names.insert(session.name.clone(), session.last);
        }
        self.gone_in_order.push_back(session.name);
        if self.gone_in_order.len() > GONE_NAMES_MAX
            && let Some(name) = self.gone_in_order.pop_front()
        {
            self.gone.remove(&name);
            if let Some(names) = &mut self.last_numbers {
                names.remove(&name);
            }
        }
    }
}
