//! Collects the replies of one entry while the replica applies this entry. The sessions and the callers get these replies.
//!
//! Small commands may have large replies, so there is no limit for the total size of an entry's replies. The replies are stored in the
//! sessions group by group. After that, the node keeps only the replies that its own callers wait for. If these replies do not all fit into
//! one message, the node keeps only the first ones.

use std::sync::Mutex;

use bytes::{Bytes, BytesMut};

use super::lock;
use crate::format::link::LinkId;
use crate::format::note::Note;
use crate::format::once::Once;
use crate::format::record::Number;
use crate::format::reply::MESSAGE_REPLY_BYTES_MAX;
use crate::planted::{self, Bug};
use crate::ports::runtime;
use crate::session::{Admission, SessionTable, WhenFull};

/// Returns the time from which the age of sessions and keys follows. This is log time, except with a planted bug.
pub(super) fn session_time(log_time: u64) -> u64 {
    if planted::is(Bug::ExpireByLocalClock) { runtime::unix_time() } else { log_time }
}

/// Size at which a group of replies is complete, in bytes.
const GROUP_BYTES: usize = 1 << 20;

/// The replies of one entry; see the module documentation.
pub(super) struct ReplyCollector {
    when_full: WhenFull,
    /// The buffer begins with the replies that are kept for the callers. After them come the replies of the current group.
    pub(super) batch: BytesMut,
    /// Length of the part that is kept for the callers, in bytes.
    kept: usize,
    /// Whether more replies may be kept for the callers.
    is_open: bool,
    /// For each command in the current group: the number of the command, and the position in `batch` at which its reply ends.
    group: Vec<(Number, usize)>,
    /// The notes of these commands, each with the position of its command in the group.
    notes: Vec<(usize, Note)>,
}

impl ReplyCollector {
    pub(super) fn new(is_awaited: bool, when_full: WhenFull) -> Self {
        ReplyCollector {
            when_full,
            batch: BytesMut::new(),
            kept: 0,
            is_open: is_awaited,
            group: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Called after the reply to this command was appended to `batch`.
    #[inline]
    pub(super) fn push(&mut self, number: Number, note: Option<Note>) {
        if let Some(note) = note {
            self.notes.push((self.group.len(), note));
        }
        self.group.push((number, self.batch.len()));
    }

    /// The replies of the current group.
    pub(super) fn group_bytes(&self) -> &[u8] {
        &self.batch[self.kept..]
    }

    /// Whether the group is large enough to be stored in the sessions.
    pub(super) fn is_group_full(&self) -> bool {
        self.batch.len() - self.kept >= GROUP_BYTES
    }

    /// Stores the group in the sessions. `next` is the log index after the last command of the group. This function takes the lock on the
    /// sessions once for the whole group. The lock is never held while the user's code runs, because the node needs the same lock to answer
    /// duplicates.
    ///
    /// # Panics
    /// Panics if a leader has admitted a command that it should have refused. This panic stops the replica.
    pub(super) fn enter(&mut self, sessions: &Mutex<SessionTable>, next: u64, time: u64) {
        let mut sessions = lock(sessions);
        sessions.advance(session_time(time));
        let first = next - self.group.len() as u64;
        let mut notes =
            self.notes.iter().map(|(position, note)| (first + *position as u64, *note)).peekable();
        let (mut start, mut index) = (self.kept, first);
        for range in self.group.chunk_by(|earlier, later| later.0.continues(earlier.0)) {
            let (last, end) = range[range.len() - 1];
            let is_whole = range.len() > 1
                && sessions.takes_range(last.session, range.len(), end - start, self.when_full);
            for part in range.chunks(if is_whole { range.len() } else { 1 }) {
                // A note means nothing to the commands of a whole range.
                let note = std::iter::from_fn(|| notes.next_if(|(of, _)| *of <= index))
                    .last()
                    .filter(|(of, _)| *of == index);
                self.keep(&mut sessions, (part, note.map(|(_, note)| note)), start, index, time);
                (start, index) = (part[part.len() - 1].1, index + part.len() as u64);
            }
        }
        sessions.reach(next - 1, session_time(time));
        self.notes.clear();
        for (_, end) in self.group.drain(..) {
            self.is_open &= end <= MESSAGE_REPLY_BYTES_MAX;
            if self.is_open {
                self.kept = end;
            }
        }
        self.batch.truncate(self.kept);
    }

    /// Stores a range of commands in their session. The first one has the log index `index`, and its reply begins at `start`.
    fn keep(
        &self,
        sessions: &mut SessionTable,
        (range, note): (&[(Number, usize)], Option<Note>),
        mut start: usize,
        index: u64,
        time: u64,
    ) {
        let (first, last) = (range[0].0, range[range.len() - 1].0);
        if first.session == 0 {
            return;
        }
        if let Some(link) = LinkId::of(first) {
            let admitted = sessions.links_mut().admit(link, first);
            assert!(
                admitted.is_ok(),
                "a leader wrongly admitted the command at log index {index}: {admitted:?}"
            );
            return sessions.links_mut().enter(link, first);
        }
        if let Some(key) = Once::of(first, note) {
            let is_new = sessions.keep_once(&key, index, &self.batch[start..range[0].1]);
            return assert!(is_new, "a leader wrongly admitted the key at log index {index}");
        }
        let admission = sessions.admit(first, self.when_full);
        assert!(
            admission == Admission::New,
            "a leader wrongly admitted command {} of session {} at log index {index}: it is {admission:?}",
            first.sequence,
            first.session
        );
        let replies = range.iter().map(|(_, end)| &self.batch[std::mem::replace(&mut start, *end)..*end]);
        sessions.keep_range(last, time, index, replies, self.when_full);
        if let Some(Note::Request(request)) = note {
            sessions.bind(first, request);
        }
    }

    /// Returns the replies for the callers. If not all replies fit into one message, returns only the first ones.
    pub(super) fn finish(self) -> Bytes {
        // The buffer may have contained a reply that was too long to keep. So the buffer may now be much larger than its content. A copy
        // uses less memory.
        if self.batch.capacity() > 2 * self.batch.len() + GROUP_BYTES {
            return Bytes::copy_from_slice(&self.batch);
        }
        self.batch.freeze()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::reply::push_reply;
    use crate::session::{Opening, Order};

    /// The longer replies exceed the limit for all replies in the middle of a range.
    #[test]
    fn a_range_leaves_the_same_sessions_as_its_commands_one_by_one() {
        let table = |name: &str, order, reply: &[u8], group| {
            let sessions = Mutex::new(SessionTable::default());
            lock(&sessions).open(
                &Opening { name: name.to_owned(), expiry_ms: 1000, order },
                0,
                WhenFull::Refuse,
            );
            let mut replies = ReplyCollector::new(false, WhenFull::Refuse);
            for sequence in 1..=30 {
                push_reply(&mut replies.batch, Ok(reply));
                replies.push(
                    Number {
                        session: 1,
                        sequence,
                        window: sequence as u16 - if sequence < 8 { 1 } else { 4 },
                    },
                    None,
                );
                if sequence % group == 0 {
                    replies.enter(&sessions, 100 + sequence, 5);
                }
            }
            sessions.into_inner().unwrap()
        };
        for (name, order, bytes) in [
            ("", Order::Ordered, 3),
            ("", Order::Ordered, 3 << 20),
            ("", Order::Unordered, 3),
            ("a", Order::Ordered, 3),
        ] {
            let reply = vec![7; bytes];
            assert!(
                table(name, order, &reply, 1) == table(name, order, &reply, 10),
                "{name:?}, {order:?}, {bytes} bytes"
            );
        }
    }

    #[test]
    fn replies_take_no_more_memory_than_a_message_and_a_group() {
        const MIB: usize = 1 << 20;
        let (sessions, reply) = (Mutex::default(), vec![7; MIB]);
        for (is_awaited, sent, memory_max) in [(false, 0, 4 * MIB), (true, 31, 80 * MIB)] {
            let mut replies = ReplyCollector::new(is_awaited, WhenFull::Refuse);
            for index in 1..=200 {
                push_reply(&mut replies.batch, Ok(&reply));
                replies.push(Number::NONE, None);
                if replies.is_group_full() {
                    replies.enter(&sessions, index + 1, 0);
                }
                let memory = replies.batch.capacity();
                assert!(memory <= memory_max, "{memory} bytes after {index} replies");
            }
            assert_eq!(replies.finish().len() / MIB, sent);
        }
    }
}
