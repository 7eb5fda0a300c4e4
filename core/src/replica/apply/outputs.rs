//! Brings the replies and the events of applied records to the audit, the sessions and the subscribers.

use std::borrow::Cow;

use bytes::BytesMut;

use crate::format::entry::{Entry, EntryKind};
use crate::format::note::Note;
use crate::format::output::RawOutput;
use crate::format::record::RecordRef;
use crate::replica::AppliedState;
use crate::replica::digests::EntryDigest;
use crate::replica::guard::Released;
use crate::replica::interpreter::Interpreter;
use crate::replica::replies::ReplyCollector;
use crate::replica::tap::TapWriter;
use crate::service::events::audited;

/// Collects the outputs of consecutive records, and publishes many at once, so that locks are taken rarely.
pub(super) struct Outputs<'a> {
    applying: &'a AppliedState,
    term: u64,
    time: u64,
    /// A wake has no reply, and belongs to no session.
    has_replies: bool,
    replies: &'a mut ReplyCollector,
    /// `None` if the audit is off.
    audit: Option<&'a mut EntryDigest>,
    /// `None` if nobody follows the outputs.
    subscribers: Option<TapWriter<'a>>,
}

impl<'a> Outputs<'a> {
    /// For the records of `entry` that follow `place`.
    #[inline]
    pub(super) fn new(
        applying: &'a AppliedState,
        entry: &Entry,
        place: &Interpreter,
        replies: &'a mut ReplyCollector,
        audit: Option<&'a mut EntryDigest>,
    ) -> Self {
        Outputs {
            applying,
            term: entry.header.term,
            time: place.numbering.time,
            has_replies: entry.header.kind != EntryKind::Wake,
            replies,
            audit,
            subscribers: applying.tap.writer(place.index + 1),
        }
    }

    /// The service appends each reply to this buffer.
    #[inline]
    pub(super) fn reply_buffer(&mut self) -> &mut BytesMut {
        &mut self.replies.batch
    }

    /// Takes the output of the record that was just applied. Nobody sees it yet.
    #[inline]
    pub(super) fn collect(&mut self, index: u64, record: RecordRef<'_>, reply_start: usize) {
        let events = self.applying.events.take();
        if let (Some(audit), Some(events)) = (&mut self.audit, &events) {
            match audited(events) {
                Cow::Borrowed(_) => audit.add_events(index, events),
                Cow::Owned(cut) => audit.add_events(index, &cut.into()),
            }
        }
        if let Some(subscribers) = &mut self.subscribers {
            subscribers.push(&RawOutput {
                index,
                term: self.term,
                time: self.time,
                command: record.payload,
                reply: &self.replies.batch[reply_start..],
                events: events.as_deref().unwrap_or_default(),
            });
        }
        if self.has_replies {
            self.replies.push(record.number, Note::of(record));
        } else {
            // A skipped wake has left the mark of a skip here.
            self.replies.batch.truncate(reply_start);
        }
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.replies.is_group_full() || self.subscribers.as_ref().is_some_and(TapWriter::is_full)
    }

    /// Shows all collected outputs. From here on, a retry gets its reply from the sessions.
    #[inline]
    pub(super) fn publish(&mut self, released: Released) {
        if self.has_replies {
            if let Some(audit) = &mut self.audit {
                audit.add_replies(self.replies.group_bytes());
            }
            self.replies.enter(&self.applying.sessions, released.last_index() + 1, self.time);
        }
        if let Some(subscribers) = &mut self.subscribers {
            subscribers.flush();
        }
    }
}
