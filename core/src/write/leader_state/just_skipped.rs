//! Keeps a command out of the log while an equal one has just been skipped. So callers who repeat it cannot keep the group parked.
//!
//! The refusal must end soon, because the command may fail only in the present state. Different commands that fail are the matter
//! of [`failing_sessions`](super::failing_sessions), which learns of them here.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Decision, LeaderState, Plan, entering_records};
use crate::format::link::LinkId;
use crate::format::once::Once;
use crate::format::record::{Number, RecordRef, records_in};
use crate::format::skip::skipped_replies;
use crate::ports::runtime::Instant;
use crate::ports::transport::Outcome;
use crate::ports::transport::refusal::{Code, Refusal};

/// A command is refused for this many times as long as its skip has taken. So it costs the group at most a tenth of its time.
const REFUSAL_FACTOR: u32 = 9;

/// An operator may skip a command only after hours.
const REFUSAL_MAX: Duration = Duration::from_secs(300);

/// Number of skipped commands that the leader remembers.
const COMMANDS_MAX: usize = 16;

/// The bytes of the commands that were skipped last, each with the end of its refusal.
pub(super) type JustSkipped = VecDeque<(Box<[u8]>, Instant)>;

impl LeaderState {
    /// Remembers the skipped commands of a plan. Its entry was proposed at `sent`, and has got `replies`.
    #[cold]
    pub(crate) fn note_skips(&mut self, plan: &Plan, replies: &[u8], sent: Instant) {
        // A primary's log has outcomes, and the same request may get another one.
        if self.copy.is_some() {
            return;
        }
        let now = Instant::now();
        let until = now + (sent.until(now) * REFUSAL_FACTOR).min(REFUSAL_MAX);
        let entered = entering_records(&plan.batch.batch, &plan.decisions);
        let mut skips = Vec::new();
        for (record, is_skipped) in records_in(&entered).flatten().zip(skipped_replies(replies)) {
            if is_skipped {
                self.just_skipped.retain(|(command, _)| **command != *record.payload);
                self.just_skipped.push_front((record.payload.into(), until));
                self.just_skipped.truncate(COMMANDS_MAX);
                skips.push(session_of(record.number));
            }
        }
        self.failing_sessions.note_skips(&skips, sent, now);
    }

    /// Notes how far the replica has come. Call this for each applied entry, before [`LeaderState::note_skips`].
    #[inline]
    pub(crate) fn note_applied(&mut self, index: u64) {
        self.failing_sessions.note_applied(index);
    }

    #[inline]
    pub(super) fn forget_old_skips(&mut self) {
        let now = Instant::now();
        self.just_skipped.retain(|(_, until)| now < *until);
        self.failing_sessions.begin_batch(now);
    }

    /// Puts off the command of a slowed session, unless it is its turn. This must be the last check before the command enters the log.
    #[inline]
    pub(super) fn take_turn(&mut self, number: Number, index: u64) -> Result<(), Decision> {
        if self.failing_sessions.admit(number.session, index) {
            return Ok(());
        }
        let reason = "many commands of this session have failed and were skipped, so the leader takes its commands slowly";
        Err(Decision::Refused(Outcome::NotCommitted(Refusal::temporary(reason).with_code(Code::Slowed))))
    }

    #[inline]
    pub(super) fn check_not_just_skipped(&self, record: RecordRef<'_>) -> Result<(), Decision> {
        let is_repeated = self.just_skipped.iter().any(|(command, _)| **command == *record.payload);
        // A link cannot leave a command out, and the group never skips one of them by itself.
        if !is_repeated || LinkId::of(record.number).is_some() {
            return Ok(());
        }
        let reason =
            "an equal command could not be applied a moment ago, so this one was skipped and has no effect";
        Err(Decision::Refused(Outcome::NotCommitted(Refusal::permanent(reason).with_code(Code::JustSkipped))))
    }
}

/// A plain or timed key names only one command, and the group never skips a link's command by itself.
fn session_of(number: Number) -> Option<u64> {
    (number.session != 0 && LinkId::of(number).is_none() && !Once::marks(number)).then_some(number.session)
}
