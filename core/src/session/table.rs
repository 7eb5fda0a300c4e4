//! The applied copy of the sessions, with the replies that clients may still ask for.

use std::io::{self, Read, Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::format::codec::{self, Bincode, Codec};
use crate::format::drain::Drain;
use crate::format::fence::Token;
use crate::format::note::Note;
use crate::format::once::Once;
use crate::format::versions::{VersionEntry, Versions};
use crate::planted::{self, Bug};

use super::once::{Aging, KeptBatch, OnceKeys, encoding};
use super::replies::{KeptReply, Replies, ReplyBytes};
use super::rules::SessionUpdate;
use super::sections::Section;
use super::shared_map::SharedMap;
use super::{
    Admission, COMMANDS_MAX, KeyBudgets, KeyUsage, Links, Number, Opened, Opening, Sessions, WhenFull,
};

/// The stored result for a duplicate command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kept {
    /// The command's log index, and its reply in the format of [`crate::format::reply`].
    Reply(u64, Bytes),
    /// The reply was dropped. This variant holds the command's log index, or 0 if the log index was also dropped.
    Index(u64),
    /// The results of all items of the command's batch.
    Batch(KeptBatch),
    /// The command under this key was another one.
    OtherRequest,
    /// Nothing is stored. The command was never applied, its client no longer waits for it, or the session has expired.
    Nothing,
}

/// The applied copy of the sessions; see the parent module. Snapshots contain this table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionTable {
    #[serde(deserialize_with = "Sessions::read")]
    sessions: Sessions,
    /// The replies of each session, by session id.
    replies: SharedMap<u64, Replies>,
    bytes: usize,
    #[serde(skip)]
    count: Count,
    #[serde(skip)]
    once: OnceKeys,
    /// The hash of the request of each numbered key that is bound, by its session and its number.
    #[serde(skip)]
    requests: SharedMap<(u64, u64), u32>,
    #[serde(skip)]
    reached: Reached,
    /// The encoded list of skipped records. A snapshot has it at every version, unless it is empty.
    #[serde(skip)]
    pub(crate) skips: Vec<u8>,
}

/// Number of stored replies. Snapshots do not contain this number. So after a snapshot is restored, the replies are counted when the number
/// is first needed.
#[derive(Clone, Copy, Debug, Default)]
struct Count(Option<usize>);

impl PartialEq for Count {
    fn eq(&self, _: &Count) -> bool {
        true
    }
}

impl Eq for Count {}

/// The table has all commands up to this log index. Snapshots do not contain it either.
#[derive(Clone, Copy, Debug, Default)]
struct Reached(u64);

impl PartialEq for Reached {
    fn eq(&self, _: &Reached) -> bool {
        true
    }
}

impl Eq for Reached {}

impl SessionTable {
    /// The part that decides whether a command may enter the log. The leader copies this part to create its working copy.
    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(crate) fn keys(&self) -> &OnceKeys {
        &self.once
    }

    /// A log index up to which the table has all commands. It falls if the replica goes back to a snapshot.
    pub(crate) fn reached(&self) -> u64 {
        self.reached.0
    }

    /// Notes that the table has all commands up to this log index, whose entry has this log time.
    #[inline]
    pub(crate) fn reach(&mut self, index: u64, time: u64) {
        self.reached = Reached(index);
        self.once.advance(self.sessions.aging.at(time));
    }

    pub(crate) fn links_mut(&mut self) -> &mut Links {
        &mut self.sessions.links
    }

    pub(crate) fn drain_mut(&mut self) -> &mut Drain {
        &mut self.sessions.drain
    }

    /// All stored replies, each in the format of [`crate::format::reply`].
    pub(crate) fn stored_replies(&self) -> impl Iterator<Item = Bytes> {
        let of_sessions = self.replies.iter().flat_map(|(_, replies)| replies.iter());
        let of_sessions = of_sessions.filter_map(|reply| reply.bytes.as_ref().map(ReplyBytes::to_bytes));
        of_sessions.chain(self.once.replies().map(Bytes::from))
    }

    /// Applies a record with new budgets.
    pub(crate) fn set_budgets(&mut self, budgets: KeyBudgets) {
        self.sessions.budgets = budgets;
    }

    /// Applies a record with a new aging. [`SessionTable::advance`] must follow.
    pub(crate) fn set_aging(&mut self, aging: Aging) {
        self.sessions.aging = aging;
    }

    /// Drops at least `reply_bytes` of the keys' oldest replies, and frees some memory of forgotten keys.
    pub(crate) fn tidy_keys(&mut self, reply_bytes: u64, entries: usize) {
        self.once.drop_replies(reply_bytes);
        self.once.sweep(entries);
    }

    /// Lets the oldest keys leave at this log time, until the keys take at most `bytes`, or no further one may leave.
    pub(crate) fn evict_keys_to(&mut self, bytes: u64, time: u64) {
        let now = self.sessions.aging.at(time);
        self.once.advance(now);
        self.sessions.aging.evicted = self.once.eviction(&now, self.once.live_bytes().saturating_sub(bytes));
        self.once.advance(self.sessions.aging.at(time));
    }

    pub(crate) fn usage(&self) -> KeyUsage {
        KeyUsage {
            budgets: self.sessions.budgets,
            keys: self.once.count(),
            reply_bytes: self.once.reply_bytes(),
            name_bytes: self.sessions.key_bytes() as u64,
            session_reply_bytes: self.bytes as u64,
        }
    }

    /// Drops what [`SessionTable::write`] does not need.
    pub(crate) fn only_for_writing(self) -> Self {
        SessionTable { once: self.once.only_for_writing(), ..self }
    }

    /// Writes the parts of the table that these versions allow.
    pub(crate) fn write(&self, versions: Versions, out: &mut dyn Write) -> io::Result<()> {
        let Sessions { links, last_numbers, budgets, drain, aging, .. } = &self.sessions;
        if !versions.allow_links() && self.is_untouched() && self.skips.is_empty() {
            return Ok(());
        }
        codec::write_to(self, out)?;
        if versions.allow_links() {
            codec::write_to(links, out)?;
        }
        if versions.allow_key_budgets() {
            codec::write_to(last_numbers, out)?;
            match versions.allow_notes() {
                true => encoding::write_blocks(&self.once, out)?,
                false => encoding::write_sections(&self.once, out)?,
            }
            if *budgets != KeyBudgets::default() {
                Section::Budgets.write(&budgets.encode(), out)?;
            }
        } else if versions.allow_once_keys() {
            encoding::write_lists(&self.once, out)?;
            codec::write_to(last_numbers, out)?;
        }
        if !self.skips.is_empty() {
            Section::Skips.write(&self.skips, out)?;
        }
        if *drain != Drain::default() {
            Section::Drain.write(&Bincode::encode(drain).map_err(io::Error::other)?, out)?;
        }
        if *aging != Aging::default() && !planted::is(Bug::SnapshotWithoutEviction) {
            Section::Aging.write(&Bincode::encode(aging).map_err(io::Error::other)?, out)?;
        }
        if self.requests.len() > 0 {
            Section::Requests.write(&Bincode::encode(&self.requests).map_err(io::Error::other)?, out)?;
        }
        Ok(())
    }

    /// Reads the result of [`SessionTable::write`]. `input` must end with it.
    pub(crate) fn read(versions: Versions, input: &mut dyn Read) -> io::Result<SessionTable> {
        let mut keys = encoding::Reader::default();
        let table = SessionTable::read_apart(versions, input, Some(&mut keys))?;
        Ok(SessionTable { once: keys.finish(), ..table })
    }

    /// Like [`SessionTable::read`], but only checks the plain and timed keys, which may take much memory.
    pub(crate) fn read_without_keys(versions: Versions, input: &mut dyn Read) -> io::Result<SessionTable> {
        SessionTable::read_apart(versions, input, None)
    }

    /// Puts the plain and timed keys into `keys`, and returns the rest of the table.
    fn read_apart(
        versions: Versions,
        input: &mut dyn Read,
        mut keys: Option<&mut encoding::Reader>,
    ) -> io::Result<SessionTable> {
        let mut table: SessionTable = codec::read_from(input)?;
        if versions.allow_links() {
            table.sessions.links = codec::read_from(input)?;
        }
        if versions.allow_once_keys() {
            if !versions.allow_key_budgets() {
                encoding::read_lists(input, keys.as_deref_mut())?;
            }
            table.sessions.last_numbers = codec::read_from(input)?;
        }
        while let Some((section, content)) = Section::read(input)? {
            match section {
                Section::Skips => table.skips = content,
                Section::Keys => encoding::read_section(&content, keys.as_deref_mut())?,
                Section::KeyBlock => encoding::read_block(&content, keys.as_deref_mut())?,
                Section::Drain => table.sessions.drain = codec::read_from(&mut &content[..])?,
                Section::Aging => table.sessions.aging = codec::read_from(&mut &content[..])?,
                Section::Requests => table.requests = codec::read_from(&mut &content[..])?,
                Section::Budgets => {
                    let invalid =
                        || io::Error::new(io::ErrorKind::InvalidData, "the snapshot's budgets are invalid");
                    table.sessions.budgets = KeyBudgets::decode(&content).ok_or_else(invalid)?;
                }
            }
        }
        Ok(table)
    }

    /// Stores a command with a key, at the time of the last [`SessionTable::advance`]. Returns `false` if the group has applied it before.
    #[must_use]
    pub(crate) fn keep_once(&mut self, key: &Once, index: u64, reply: &[u8]) -> bool {
        self.once.keep(key, index, reply)
    }

    /// Binds a numbered key that was just stored to its request.
    pub(crate) fn bind(&mut self, number: Number, request: u32) {
        if self.sessions.has_name(number.session) {
            self.requests.insert((number.session, number.sequence), request);
            self.unbind(number.session, number.lowest());
        }
    }

    /// Returns `true` if no session was opened yet, and no first session id was chosen. In this case, a snapshot needs no session table.
    pub(crate) fn is_untouched(&self) -> bool {
        self.sessions == Sessions::default()
    }

    /// Applies a barrier with this token.
    pub(crate) fn lead(&mut self, token: Token) {
        self.sessions.begin_after(token.digest());
    }

    /// Applies a version entry.
    pub(crate) fn apply_versions(&mut self, before: VersionEntry, after: VersionEntry) {
        self.sessions.apply_versions(before, after);
    }

    /// Removes the sessions that have expired at log time `time`. Called before each valid entry is applied.
    pub(crate) fn advance(&mut self, time: u64) {
        self.once.advance(self.sessions.aging.at(time));
        for session in self.sessions.advance(time) {
            self.forget(session);
        }
    }

    /// Opens a session.
    pub(crate) fn open(&mut self, opening: &Opening, time: u64, when_full: WhenFull) -> Opened {
        let (opened, evicted) = self.sessions.open(opening, time, when_full);
        if let Some(session) = evicted {
            self.forget(session);
        }
        opened
    }

    /// Ends the session of a client that has left.
    pub(crate) fn close(&mut self, session: u64) {
        if self.sessions.close(session) {
            self.forget(session);
        }
    }

    /// Whether a command may be applied.
    pub(crate) fn admit(&self, number: Number, when_full: WhenFull) -> Admission {
        self.sessions.admit(number, when_full)
    }

    /// Whether [`SessionTable::keep_range`] may store a range of `count` commands, whose replies have `bytes` bytes. Replicas divide an
    /// entry into different ranges, but must drop the same replies. So near a limit, they store one command at a time.
    pub(crate) fn takes_range(&self, session: u64, count: usize, bytes: usize, when_full: WhenFull) -> bool {
        self.count() + count <= COMMANDS_MAX
            && (self.bytes + bytes) as u64 <= self.sessions.budgets.session_reply_bytes
            && self.sessions.takes_ranges(session, when_full)
    }

    #[cfg(all(test, not(madsim)))]
    pub(crate) fn keep(&mut self, number: Number, time: u64, index: u64, reply: &[u8], when_full: WhenFull) {
        self.keep_range(number, time, index, [reply].into_iter(), when_full);
    }

    /// Stores the replies to an admitted range of commands, after they were applied. The range begins at log index `first_index`, and ends
    /// with the command `last`. A range of one command is always allowed.
    pub(crate) fn keep_range<'a>(
        &mut self,
        last: Number,
        time: u64,
        first_index: u64,
        range: impl ExactSizeIterator<Item = &'a [u8]>,
        when_full: WhenFull,
    ) {
        let SessionUpdate { lowest, evicted } = self.sessions.enter(last, time, when_full);
        for session in evicted {
            self.forget(session);
        }
        let (mut count, first) = (self.count() + range.len(), last.sequence + 1 - range.len() as u64);
        let replies = self.replies.get_or_default(last.session);
        for (nth, reply) in (0..).zip(range) {
            self.bytes += reply.len();
            replies.insert(
                first + nth,
                KeptReply { index: first_index + nth, bytes: Some(ReplyBytes::of(reply)) },
            );
        }
        while let Some(settled) = replies.pop_below(lowest) {
            self.bytes -= settled.bytes.map_or(0, |bytes| bytes.len());
            count -= 1;
        }
        self.count = Count(Some(count));
        if count > COMMANDS_MAX + self.sessions.held_by_names() && when_full == WhenFull::Refuse {
            crate::sometimes!("the session table drops its oldest commands");
            self.evict_oldest();
        }
        if self.bytes as u64 > self.sessions.budgets.session_reply_bytes {
            crate::sometimes!("the session table drops its oldest replies");
            self.make_room();
        }
    }

    /// The stored result for a duplicate command.
    pub(crate) fn kept(&self, number: Number, note: Option<Note>) -> Kept {
        if let Some(key) = Once::of(number, note) {
            return self.once.kept(&key);
        }
        if let Some(Note::Request(request)) = note
            && self.requests.get(&(number.session, number.sequence)).is_some_and(|first| *first != request)
        {
            return Kept::OtherRequest;
        }
        match self.replies.get(&number.session).and_then(|replies| replies.get(number.sequence)) {
            Some(KeptReply { index, bytes: Some(bytes) }) => Kept::Reply(*index, bytes.to_bytes()),
            Some(KeptReply { index, bytes: None }) => Kept::Index(*index),
            None if self.sessions.has_entered(number) => Kept::Index(0),
            None => Kept::Nothing,
        }
    }

    /// Removes the requests of a session's numbers below `lowest`.
    fn unbind(&mut self, session: u64, lowest: u64) {
        while self.requests.len() > 0
            && let Some((first, _)) = self.requests.iter_from(&(session, 0)).next().copied()
            && first < (session, lowest)
        {
            self.requests.remove(&first);
        }
    }

    fn count(&self) -> usize {
        self.count.0.unwrap_or_else(|| self.replies.iter().map(|(_, replies)| replies.len()).sum())
    }

    /// Drops all stored commands of sessions without a name, except the last command of each session. Begins with the sessions that were
    /// idle for the longest time. Stops when these sessions store only half of [`COMMANDS_MAX`] commands.
    fn evict_oldest(&mut self) {
        let (mut count, least) = (self.count(), COMMANDS_MAX / 2 + self.sessions.held_by_names());
        for session in self.sessions.least_recently_used().filter(|session| !self.sessions.has_name(*session))
        {
            if count <= least {
                break;
            }
            let Some(replies) = self.replies.get_mut(&session) else { continue };
            while replies.len() > 1
                && let Some(dropped) = replies.pop_below(u64::MAX)
            {
                self.bytes -= dropped.bytes.map_or(0, |bytes| bytes.len());
                count -= 1;
            }
        }
        self.count = Count(Some(count));
    }

    fn forget(&mut self, session: u64) {
        self.unbind(session, u64::MAX);
        let count = self.count();
        let replies = self.replies.remove(&session).unwrap_or_default();
        self.count = Count(Some(count - replies.len()));
        self.bytes -=
            replies.iter().filter_map(|reply| reply.bytes.as_ref()).map(ReplyBytes::len).sum::<usize>();
    }

    /// Drops replies until the remaining replies use only half of their budget. The other half is then free for the next replies.
    fn make_room(&mut self) {
        for session in self.sessions.least_recently_used() {
            for reply in self.replies.get_mut(&session).into_iter().flat_map(Replies::iter_mut) {
                if self.bytes as u64 <= self.sessions.budgets.session_reply_bytes / 2 {
                    return;
                }
                self.bytes -= reply.bytes.take().map_or(0, |bytes| bytes.len());
            }
        }
    }
}
