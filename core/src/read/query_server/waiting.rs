//! The waiting queries of one message. This module finds the queries that can be answered, and the queries whose deadline has passed.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;

use crate::format::query_batch::split_queries;
use crate::ports::limits::{REQUEST_QUERIES_MAX, TIMEOUT_MAX, capped_timeout};
use crate::ports::runtime::Instant;
use crate::ports::transport::{Confirm, QueryRequest};

/// Consecutive queries of a message that ask for the same freshness, log index and timeout.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) first: u32,
    pub(super) count: u32,
    pub(super) at_least: u64,
    pub(super) deadline: Instant,
    /// Whether the client asked for a longer timeout than [`TIMEOUT_MAX`].
    pub(super) is_cut_short: bool,
    pub(super) batch: Bytes,
}

impl Part {
    /// Splits this part into parts of at most `count_max` queries.
    pub(super) fn split(mut self, count_max: u32) -> impl Iterator<Item = Part> {
        std::iter::from_fn(move || {
            let count = Some(self.count.min(count_max)).filter(|count| *count > 0)?;
            let piece = Part { count, batch: split_queries(&mut self.batch, count)?, ..self };
            (self.first, self.count) = (self.first + count, self.count - count);
            Some(piece)
        })
    }
}

/// Splits a message into its parts. `arrived` is the time at which the message arrived. The result has one list for each freshness: first
/// quorum, then lease, then any.
///
/// # Errors
/// Fails if the message has too many queries, or if the message states a wrong number of queries.
pub(super) fn parts(request: QueryRequest, arrived: Instant) -> Result<[Vec<Part>; 3], &'static str> {
    let count: u64 = request.parts.iter().map(|part| u64::from(part.count)).sum();
    if count > u64::from(REQUEST_QUERIES_MAX) || request.parts.len() > REQUEST_QUERIES_MAX as usize {
        return Err("the request has too many queries; send fewer at a time");
    }
    let mut rest = request.batch;
    let mut parts = [Vec::new(), Vec::new(), Vec::new()];
    let mut first = 0;
    for part in request.parts {
        let queries =
            split_queries(&mut rest, part.count).ok_or("the request has fewer queries than it states")?;
        let kind = match part.confirm {
            Some(Confirm::Quorum) => 0,
            Some(Confirm::Lease) => 1,
            None => 2,
        };
        parts[kind].push(Part {
            first,
            count: part.count,
            at_least: part.at_least,
            deadline: arrived + capped_timeout(part.timeout_ms),
            is_cut_short: Duration::from_millis(part.timeout_ms) > TIMEOUT_MAX,
            batch: queries,
        });
        first += part.count;
    }
    if !rest.is_empty() {
        return Err("the request has more queries than it states");
    }
    Ok(parts)
}

/// The parts that still wait. Two lists refer to the parts: one is sorted by log index, the other by deadline. So the node finds the next
/// part quickly, even if there are many parts.
#[derive(Debug)]
pub(super) struct PendingParts {
    /// `None` if the part was taken.
    parts: Vec<Option<Part>>,
    /// `by_index` and `by_deadline` contain positions in `parts`. The last part in `by_index` has the lowest log index. The last part in
    /// `by_deadline` has the earliest deadline. Both lists may still contain parts that were already taken.
    by_index: Vec<usize>,
    by_deadline: Vec<usize>,
}

impl PendingParts {
    pub(super) fn new(parts: Vec<Part>) -> Self {
        let mut by_index: Vec<usize> = (0..parts.len()).collect();
        let mut by_deadline = by_index.clone();
        by_index.sort_by_key(|slot| Reverse(parts[*slot].at_least));
        by_deadline.sort_by_key(|slot| Reverse(parts[*slot].deadline));
        PendingParts { parts: parts.into_iter().map(Some).collect(), by_index, by_deadline }
    }

    /// Returns the lowest log index that a part waits for.
    pub(super) fn lowest_index(&mut self) -> Option<u64> {
        next(&self.parts, &mut self.by_index).map(|part| part.at_least)
    }

    /// Returns the earliest deadline.
    pub(super) fn next_deadline(&mut self) -> Option<Instant> {
        next(&self.parts, &mut self.by_deadline).map(|part| part.deadline)
    }

    /// Takes the parts that can be answered from the state at log index `applied`. Returns them in the order of the message.
    pub(super) fn take_ready(&mut self, applied: u64) -> Vec<Part> {
        let mut ready = Vec::new();
        while self.lowest_index().is_some_and(|index| index <= applied) {
            ready.extend(self.by_index.pop().and_then(|slot| self.parts[slot].take()));
        }
        ready.sort_by_key(|part| part.first);
        ready
    }

    /// Takes the parts whose deadline has passed.
    pub(super) fn take_late(&mut self, now: Instant) -> Vec<Part> {
        let mut late = Vec::new();
        while self.next_deadline().is_some_and(|deadline| deadline <= now) {
            late.extend(self.by_deadline.pop().and_then(|slot| self.parts[slot].take()));
        }
        late
    }

    /// Takes all remaining parts.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Part> + use<> {
        std::mem::take(&mut self.parts).into_iter().flatten()
    }
}

/// First removes the parts at the end of `order` that were already taken. Then returns the part at the end of `order`, which is the next
/// part.
fn next<'a>(parts: &'a [Option<Part>], order: &mut Vec<usize>) -> Option<&'a Part> {
    while let Some(slot) = order.last() {
        if let Some(part) = parts.get(*slot).and_then(Option::as_ref) {
            return Some(part);
        }
        order.pop();
    }
    None
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::ports::transport::QueryPart;

    fn request(parts: Vec<QueryPart>) -> QueryRequest {
        let queries: u32 = parts.iter().map(|part| part.count).sum();
        QueryRequest { id: 1, parts, batch: vec![0; 4 * queries as usize].into() }
    }

    fn part(at_least: u64, timeout_ms: u64) -> QueryPart {
        QueryPart { confirm: None, at_least, timeout_ms, count: 1 }
    }

    #[test]
    fn each_part_is_taken_only_once() {
        let now = Instant::now();
        let asked = [part(3, 9_000), part(1, 1_000), part(2, 9_000), part(7, 1_000), part(3, 5_000)];
        let [_, _, any] = parts(request(asked.into()), now).unwrap();
        let mut waiting = PendingParts::new(any);
        let firsts = |parts: Vec<Part>| parts.iter().map(|part| part.first).collect::<Vec<_>>();
        assert_eq!(firsts(waiting.take_ready(0)), []);
        assert_eq!(waiting.lowest_index(), Some(1));
        assert_eq!(firsts(waiting.take_ready(2)), [1, 2]);
        assert_eq!(waiting.next_deadline(), Some(now + Duration::from_secs(1)));
        assert_eq!(firsts(waiting.take_late(now + Duration::from_secs(1))), [3]);
        assert_eq!(firsts(waiting.take_ready(9)), [0, 4]);
        assert_eq!((waiting.lowest_index(), waiting.next_deadline()), (None, None));
    }

    #[test]
    fn a_timeout_is_limited_to_the_maximum() {
        let now = Instant::now();
        let [_, _, any] = parts(request(vec![part(0, u64::MAX), part(0, 1)]), now).unwrap();
        let timeouts: Vec<_> = any.iter().map(|part| (now.until(part.deadline), part.is_cut_short)).collect();
        assert_eq!(timeouts, [(TIMEOUT_MAX, true), (Duration::from_millis(1), false)]);
    }

    #[test]
    fn a_message_with_too_many_queries_is_refused() {
        let now = Instant::now();
        let many = vec![part(0, 1); REQUEST_QUERIES_MAX as usize];
        assert!(parts(request(many.clone()), now).is_ok());
        assert!(parts(request([many, vec![part(0, 1)]].concat()), now).is_err());
        let huge = QueryPart { count: u32::MAX, ..part(0, 1) };
        let none = QueryRequest { id: 1, parts: vec![huge; 3], batch: Bytes::new() };
        assert!(parts(none, now).is_err());
    }
}
