//! Keeps a command out of the log while an equal one has just been skipped. So callers who repeat it cannot keep the group parked.
//!
//! The refusal must end soon, because the command may fail only in the present state.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Decision, LeaderState, Plan, entering_records};
use crate::format::link::LinkId;
use crate::format::record::{RecordRef, records_in};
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
        for (record, is_skipped) in records_in(&entered).flatten().zip(skipped_replies(replies)) {
            if is_skipped {
                self.just_skipped.retain(|(command, _)| **command != *record.payload);
                self.just_skipped.push_front((record.payload.into(), until));
                self.just_skipped.truncate(COMMANDS_MAX);
            }
        }
    }

    #[inline]
    pub(super) fn forget_old_skips(&mut self) {
        self.just_skipped.retain(|(_, until)| Instant::now() < *until);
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
