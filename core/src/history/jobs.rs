//! The work that answers each question. A job runs in slices, and each slice first moves the replay to where the job has paused.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};

use super::explorer::{Explorer, Visit};
use super::replay::{Replay, ReplayError};
use crate::format::reply::first_reply;
use crate::ports::transport::{HistoryReply, Question, RecordText};
use crate::replica::digests::Hasher;
use crate::service::context::Context;
use crate::service::events::{audited, first_bytes};
use crate::service::machine::{Capture, Machine};
use crate::service::text::state_text;

/// Runs one slice. Returns `None` if the job is not done.
pub(crate) type Job<T> = Box<dyn FnMut(&mut Explorer) -> Result<Option<T>, ReplayError> + Send>;

/// The job for a question, and the log indexes of the states that it needs. `None` if the question needs no replay.
pub(crate) fn of(question: &Question) -> Option<(RangeInclusive<u64>, Job<HistoryReply>)> {
    Some(match question.clone() {
        Question::Query { index, query } => (index..=index, look_at(index, move |at| Ok(as_of(at, &query)))),
        Question::State { index: Some(index) } => (index..=index, look_at(index, move |at| state(at, index))),
        Question::Record { index: 0 } => {
            (0..=0, Box::new(|_| Err(ReplayError::failed("the first record has the log index 1"))))
        }
        Question::Record { index } => (index - 1..=index, look_at(index - 1, record)),
        Question::Digest { after, last } => (after..=last.max(after), digest(after, last)),
        Question::Blame { last, query } => {
            let mut blame = Blame { query, last, stretch: None };
            (last..=last, Box::new(move |explorer| blame.search(explorer)))
        }
        _ => return None,
    })
}

fn look_at(
    index: u64,
    look: impl Fn(&mut Explorer) -> Result<HistoryReply, ReplayError> + Send + 'static,
) -> Job<HistoryReply> {
    Box::new(
        move |explorer| if explorer.seek(index, Visit::Look)? { look(explorer).map(Some) } else { Ok(None) },
    )
}

/// Answers a query of the replay's state. If the query needs a time that this node has forgotten, the state
/// counts as not kept, and the caller asks another node. An archive has no other, so it uses its snapshot's time.
fn as_of(explorer: &Explorer, query: &[u8]) -> HistoryReply {
    let replay = explorer.replay();
    let index = replay.index();
    let source = &explorer.source;
    let has_guessed = Arc::new(AtomicBool::new(false));
    let guess = || replay.context(source).reporting_reads_of_time(has_guessed.clone());
    let answered = answer(replay, &replay.context_of_record(source).unwrap_or_else(guess), query);
    if has_guessed.load(Ordering::Relaxed) && source.stamps.is_some() {
        return HistoryReply::NotKept { first: index + 1, elsewhere: Vec::new() };
    }
    answered.map_or(HistoryReply::Panicked(index), HistoryReply::Answer)
}

/// Calls `look` with the state at `index`. As in [`as_of`], the state counts as not kept if `look` needs a forgotten time.
pub(crate) fn look<T>(index: u64, look: impl FnOnce(&dyn Machine, &Context) -> T + Send + 'static) -> Job<T> {
    let mut look = Some(look);
    Box::new(move |explorer| {
        if !explorer.seek(index, Visit::Look)? {
            return Ok(None);
        }
        let replay = explorer.replay();
        let has_guessed = Arc::new(AtomicBool::new(false));
        let guess = || replay.context(&explorer.source).reporting_reads_of_time(has_guessed.clone());
        let context = replay.context_of_record(&explorer.source).unwrap_or_else(guess);
        let look = look.take().expect("the job ends when it has looked");
        let seen = look(&*replay.machine, &context);
        if has_guessed.load(Ordering::Relaxed) { Err(ReplayError::NotKept) } else { Ok(Some(seen)) }
    })
}

/// Returns a batch with the answer. `None` if the service panics.
fn answer(replay: &Replay, context: &Context, query: &[u8]) -> Option<Bytes> {
    let mut answers = BytesMut::new();
    let answered = replay.machine.query(context, query, &mut answers);
    let log = |panic| crate::throttled!(error, index = replay.index(), %panic, "the state machine panicked on a query of a past state");
    answered.map_err(log).ok().map(|()| answers.freeze())
}

fn state(explorer: &Explorer, index: u64) -> Result<HistoryReply, ReplayError> {
    let replay = explorer.replay();
    describe_state(index, replay.machine.capture_text(replay.context(&explorer.source).version()))
}

/// Turns the result of [`Machine::capture_text`] into a reply.
pub(crate) fn describe_state(
    index: u64,
    captured: Result<Capture, String>,
) -> Result<HistoryReply, ReplayError> {
    let text = captured.and_then(|captured| state_text(captured).map_err(|error| error.to_string()));
    let (text, is_cut) = text.map_err(|cause| ReplayError::caused("the state cannot be shown", cause))?;
    Ok(HistoryReply::State { index, text, is_cut })
}

/// Applies the next record, and describes it.
fn record(explorer: &mut Explorer) -> Result<HistoryReply, ReplayError> {
    let (describer, events) = (explorer.replay().machine.describer(), explorer.replay().events.clone());
    let (record, events) = events.describing(|| {
        explorer.step(|output| {
            let reply = first_reply(output.reply)
                .map(|reply| reply.map_or_else(|text| format!("({text})"), describer.reply));
            let command = reply.as_ref().map(|_| (describer.command)(output.command));
            RecordText {
                index: output.index,
                time: output.time,
                command,
                reply,
                events: first_bytes(Bytes::copy_from_slice(output.events)).collect(),
            }
        })
    });
    // A store has only the bytes of its events.
    Ok(HistoryReply::Record(if events.is_empty() { record? } else { RecordText { events, ..record? } }))
}

fn digest(mut at: u64, last: u64) -> Job<HistoryReply> {
    let mut hasher = Hasher::default();
    Box::new(move |explorer| {
        if !explorer.seek(at, Visit::PassThrough)? {
            return Ok(None);
        }
        while at < last && !explorer.must_pause() {
            explorer.step(|output| {
                [&output.index.to_le_bytes(), output.reply, &audited(output.events)]
                    .into_iter()
                    .for_each(|part| hasher.add(part))
            })?;
            at += 1;
        }
        Ok((at >= last).then(|| HistoryReply::Digest(hasher.digest())))
    })
}

/// Returns a batch of outputs that begins with the record `next`, and the log index after it. The batch ends at about `bytes_max` bytes,
/// with the record `last`, or with the last applied one.
pub(crate) fn outputs(mut next: u64, last: u64, bytes_max: usize) -> Job<(Bytes, u64)> {
    let mut batch = BytesMut::new();
    Box::new(move |explorer| {
        if !explorer.seek(next - 1, Visit::PassThrough)? {
            return Ok(None);
        }
        let last = last.min(explorer.source.past.last_index());
        while batch.is_empty() || (next <= last && batch.len() < bytes_max && !explorer.must_pause()) {
            match explorer.step(|output| output.push(&mut batch)) {
                Ok(()) => next += 1,
                // The outputs before the failure are good. The next job fails again, at its first record.
                Err(ReplayError::Failed { .. }) if !batch.is_empty() => {
                    explorer.discard();
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Some((std::mem::take(&mut batch).freeze(), next)))
    })
}

/// Finds the last record that has changed an answer. An answer can change back, so a bisection would be wrong. The search asks the query
/// after each record. It takes the stretches between the snapshots one by one, the newest first.
struct Blame {
    query: Bytes,
    /// The answer does not change after this log index.
    last: u64,
    stretch: Option<Stretch>,
}

struct Stretch {
    first: u64,
    at: u64,
    /// The answer at `at`. `None` before the first one.
    answer: Option<Bytes>,
    changed: Option<u64>,
}

impl Blame {
    fn search(&mut self, explorer: &mut Explorer) -> Result<Option<HistoryReply>, ReplayError> {
        let bases = explorer.source.past.bases();
        let Some(base) = bases.iter().rfind(|base| base.index < self.last) else {
            let is_kept = bases.first().is_some_and(|base| base.index <= self.last);
            return if is_kept {
                Ok(Some(HistoryReply::Blamed { index: None, first: self.last }))
            } else {
                Err(ReplayError::NotKept)
            };
        };
        let stretch = self.stretch.get_or_insert(Stretch {
            first: base.index,
            at: base.index,
            answer: None,
            changed: None,
        });
        if !explorer.seek(stretch.at, Visit::PassThrough)? {
            return Ok(None);
        }
        loop {
            let replay = explorer.replay();
            let context = replay
                .context_of_record(&explorer.source)
                .unwrap_or_else(|| replay.context(&explorer.source));
            let Some(now) = answer(replay, &context, &self.query) else {
                return Ok(Some(HistoryReply::Panicked(stretch.at)));
            };
            if stretch.answer.replace(now.clone()).is_some_and(|before| before != now) {
                stretch.changed = Some(stretch.at);
            }
            if stretch.at == self.last {
                break;
            }
            if explorer.must_pause() {
                return Ok(None);
            }
            explorer.step(|_| ())?;
            stretch.at += 1;
        }
        let changed = stretch.changed;
        (self.last, self.stretch) = (stretch.first, None);
        Ok(changed.map(|index| HistoryReply::Blamed { index: Some(index), first: bases[0].index }))
    }
}
