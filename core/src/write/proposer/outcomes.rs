//! Turns the result of an entry into an outcome for each of its callers.

use std::cell::LazyCell;

use bytes::Bytes;

use crate::format::note::Note;
use crate::format::record::{Number, records_in};
use crate::format::reply::{MESSAGE_REPLY_BYTES_MAX, leading_replies, split_replies};
use crate::planted::{self, Bug};
use crate::ports::transport::outcome::{joined, not_committed, unknown};
use crate::ports::transport::{Outcome, Part, Refusal};
use crate::raft::ProposeFailure;
use crate::replica::AppliedEntry;
use crate::replica::Replica;
use crate::session::{Kept, KeptBatch};
use crate::write::leader_state::{Decision, Plan, key_reused};

const REPLIES_TOO_LONG: &str = "the replies are too long for one message";

/// Tells the callers of a batch their outcomes. Returns `false` if its entry has failed, so that the leader's working state is void.
pub(super) fn answer_callers(
    plan: Plan,
    result: Option<Result<AppliedEntry, ProposeFailure>>,
    replica: &Replica,
) -> bool {
    // If the entry has failed, no decision about its batch holds.
    let (mut next, mut replies) = match result.map(replies_of) {
        None => (0, Bytes::new()),
        Some(Ok(applied)) => applied,
        Some(Err(outcome)) => {
            plan.batch.finish(outcome);
            return false;
        }
    };
    // Otherwise each decision becomes a part of the answer. The replies share the room of one message.
    let mut parts = Vec::with_capacity(plan.decisions.len());
    let mut room = MESSAGE_REPLY_BYTES_MAX;
    // Tells for each record whether it belongs to a session. The values are needed only if the replies do not fit into the message.
    let has_session: LazyCell<Vec<bool>, _> = LazyCell::new(|| {
        let records = records_in(&plan.batch.batch).filter_map(Result::ok);
        records.map(|record| record.number.session != 0).collect()
    });
    let mut position = 0;
    let mut last_batch = None;
    for decision in plan.decisions {
        let first = position;
        position +=
            if let Decision::Enter(count) | Decision::PutOff(count) = decision { count as usize } else { 1 };
        match decision {
            Decision::Enter(count) => {
                let can_ask_again = |record: u32| has_session.get(first + record as usize) == Some(&true);
                parts.extend(outcomes_of_records(next, &mut replies, count, &mut room, can_ask_again));
                next += u64::from(count);
            }
            Decision::Duplicate(number, note) => {
                let outcome = outcome_of_duplicate(kept(number, note, replica, &mut last_batch), &mut room);
                parts.push(Part { count: 1, outcome });
            }
            Decision::Refused(outcome) => parts.push(Part { count: 1, outcome }),
            Decision::PutOff(count) => {
                parts.push(Part { count, outcome: Outcome::NotCommitted(Refusal::overloaded()) })
            }
        }
    }
    assert_eq!(position, plan.batch.count as usize, "the leader decides about each record of a batch");
    plan.batch.finish(joined(parts));
    true
}

/// The first log index and the replies of an entry that has taken effect. The error is the outcome for all its callers.
fn replies_of(result: Result<AppliedEntry, ProposeFailure>) -> Result<(u64, Bytes), Outcome> {
    match result {
        Ok(AppliedEntry { first_index: Some(first_index), replies }) => {
            crate::sometimes!("a leader has applied an entry, and has not answered yet");
            Ok((first_index, replies))
        }
        Ok(_) => {
            crate::sometimes!("a leader's entry is committed but invalid");
            Err(not_committed("the leader changed, and the command had no effect"))
        }
        Err(ProposeFailure::Refused(_) | ProposeFailure::NotYet) => {
            crate::sometimes!("a leader's entry is refused before it is appended");
            Err(not_committed("the node is no longer the leader"))
        }
        // Another node may have the entry, and may still commit it.
        Err(ProposeFailure::Discarded(reason)) => {
            crate::sometimes!("a leader's entry is discarded, and its outcome is unknown");
            Err(if planted::is(Bug::RefuseDiscarded) { not_committed(&reason) } else { unknown(reason) })
        }
        Err(ProposeFailure::Stopped) => Err(unknown("the node stopped while the command was in flight")),
    }
}

/// Returns the outcomes of the next `count` records. The first of these records was committed at log index `first_index`. The replies to
/// the last records may be missing in `replies`. `can_ask_again(n)` tells whether a session keeps the reply to the nth of these records,
/// counted from 0.
fn outcomes_of_records(
    first_index: u64,
    replies: &mut Bytes,
    count: u32,
    room: &mut usize,
    can_ask_again: impl Fn(u32) -> bool,
) -> Vec<Part> {
    let mut parts = Vec::new();
    let sent = leading_replies(replies, count, *room);
    if let Some(replies) = split_replies(replies, sent)
        && sent > 0
    {
        *room -= replies.len();
        parts.push(Part { count: sent, outcome: Outcome::Committed { first_index, replies } });
    }
    if sent == count {
        return parts;
    }
    crate::sometimes!("the replies to a batch exceed one message");
    if split_replies(replies, count - sent).is_none() {
        // `replies` does not contain the replies to all of these records. So the replies to all later records are missing, too.
        replies.clear();
    }
    for record in sent..count {
        let index = first_index + u64::from(record);
        match parts.last_mut() {
            _ if !can_ask_again(record) => {
                parts.push(Part { count: 1, outcome: Outcome::ReplyGone { index } });
            }
            Some(Part { count, outcome: Outcome::Unknown { .. } }) => *count += 1,
            _ => parts.push(Part { count: 1, outcome: unknown(REPLIES_TOO_LONG) }),
        }
    }
    parts
}

/// The stored result of a duplicate. The results of a batch are fetched once for all its items, and stay in `last_batch`.
fn kept(
    number: Number,
    note: Option<Note>,
    replica: &Replica,
    last_batch: &mut Option<(Number, KeptBatch)>,
) -> Kept {
    let Some(Note::Item(_, item)) = note else { return replica.kept(number, note) };
    if let Some((_, batch)) = last_batch.as_ref().filter(|(of, _)| *of == number) {
        return batch.item(item.place);
    }
    match replica.kept(number, note) {
        Kept::Batch(batch) => last_batch.insert((number, batch)).1.item(item.place),
        other => other,
    }
}

/// Returns the outcome of a command that is already in the log. The client has sent this command again.
fn outcome_of_duplicate(kept: Kept, room: &mut usize) -> Outcome {
    match kept {
        Kept::OtherRequest => {
            crate::sometimes!("a key comes with another request");
            key_reused()
        }
        Kept::Reply(index, replies) if replies.len() > MESSAGE_REPLY_BYTES_MAX => {
            Outcome::ReplyGone { index }
        }
        Kept::Reply(_, replies) if replies.len() > *room => unknown(REPLIES_TOO_LONG),
        Kept::Reply(index, replies) => {
            crate::sometimes!("a retry is answered with the reply that was kept");
            *room -= replies.len();
            Outcome::Committed { first_index: index, replies }
        }
        Kept::Index(index) => {
            crate::sometimes!("a retry is told that the reply is gone");
            Outcome::ReplyGone { index }
        }
        // No result is stored for this command. There are three possible reasons: the command is not applied yet, the session no longer has
        // the result, or the session has expired. The next retry will show which of these reasons is true.
        Kept::Nothing | Kept::Batch(_) => {
            crate::sometimes!("a retry finds no stored result");
            unknown("the result of the first attempt is not known yet; try again")
        }
    }
}
