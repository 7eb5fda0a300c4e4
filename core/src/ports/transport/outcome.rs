//! Joins the outcomes of several records into one [`Outcome`], and splits an [`Outcome`] between the callers.

use std::collections::VecDeque;

use bytes::Buf;

use crate::format::reply::{end_of_reply, split_replies};
use crate::ports::transport::refusal::Code;
use crate::ports::transport::{Outcome, Part, Refusal};

impl Outcome {
    /// The code of a refusal, and [`Code::Other`] for any other outcome.
    pub(crate) fn code(&self) -> Code {
        if let Outcome::NotCommitted(refusal) = self { refusal.code } else { Code::Other }
    }
}

pub(crate) fn not_committed(reason: impl Into<String>) -> Outcome {
    Outcome::NotCommitted(Refusal::temporary(reason))
}

pub(crate) fn unknown(reason: impl Into<String>) -> Outcome {
    Outcome::Unknown { reason: reason.into() }
}

/// Joins the parts into one outcome.
pub(crate) fn joined(mut parts: Vec<Part>) -> Outcome {
    if parts.len() == 1
        && let Some(part) = parts.pop()
    {
        return part.outcome;
    }
    Outcome::Parts(parts)
}

/// The outcome of a batch. Each caller takes the outcome of its own records.
#[derive(Debug)]
pub(crate) struct Pieces(VecDeque<Part>);

impl Pieces {
    /// Splits `outcome`, the outcome of `count` records.
    pub(crate) fn new(outcome: Outcome, count: u32) -> Self {
        Pieces(match outcome {
            Outcome::Parts(parts) => parts.into(),
            outcome => VecDeque::from([Part { count, outcome }]),
        })
    }

    /// Takes the next record if it is committed and its reply has at most `bytes_max` bytes. Calls `read` with its log index and its reply.
    /// This is cheaper than [`Pieces::take`], because the reply is only borrowed.
    #[inline]
    pub(crate) fn take_reply<T>(
        &mut self,
        bytes_max: usize,
        read: impl FnOnce(u64, &[u8]) -> T,
    ) -> Option<T> {
        let Part { count: count @ 1.., outcome: Outcome::Committed { first_index, replies } } =
            self.0.front_mut()?
        else {
            return None;
        };
        let end = end_of_reply(replies, 0).filter(|end| *end <= bytes_max)?;
        let value = read(*first_index, replies.get(..end)?);
        replies.advance(end);
        (*count, *first_index) = (*count - 1, first_index.saturating_add(1));
        if *count == 0 {
            self.0.pop_front();
        }
        Some(value)
    }

    /// Takes the outcome of the next `count` records. `count` must be at least 1.
    pub(crate) fn take(&mut self, count: u32) -> Outcome {
        // Usually the whole batch has one outcome, and each caller takes the outcome of one record.
        if let Some(part) = self.0.front_mut()
            && part.count > count
        {
            let rest = split(part, count);
            return std::mem::replace(part, rest).outcome;
        }
        if let Some(part) = self.0.pop_front_if(|part| part.count == count) {
            return part.outcome;
        }
        let mut taken = Vec::new();
        let mut left = count;
        while left > 0 {
            let Some(mut part) = self.0.pop_front() else {
                taken.push(Part { count: left, outcome: unknown("the reply lacks some outcomes") });
                break;
            };
            if part.count > left {
                let rest = split(&mut part, left);
                self.0.push_front(rest);
            }
            left -= part.count;
            taken.push(part);
        }
        joined(taken)
    }
}

/// Leaves the first `count` records in `part` and returns the rest.
fn split(part: &mut Part, count: u32) -> Part {
    let rest = part.count - count;
    part.count = count;
    let outcome = match &mut part.outcome {
        Outcome::Committed { first_index, replies } => match split_replies(replies, count) {
            Some(first) => {
                let later = Outcome::Committed {
                    first_index: *first_index + u64::from(count),
                    replies: std::mem::replace(replies, first),
                };
                return Part { count: rest, outcome: later };
            }
            None => unknown("the message lacks some replies"),
        },
        outcome => outcome.clone(),
    };
    part.outcome = outcome.clone();
    Part { count: rest, outcome }
}
