//! The digests with which a replica takes part in the audit (`crate::audit`).
//!
//! The replica hashes the replies and events of each entry, and keeps a running sum of these hashes. The sum begins anywhere, because
//! replicas start from different snapshots. But the *difference* of the sums at two log indexes is the same on all replicas. So the audit
//! needs nothing in the log or in the snapshots.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::lock;
use super::receipt_check::ReceiptCheck;
use crate::format::directory::mix;
use crate::planted::{self, Bug};
use crate::ports::medium::{Origin, Receipt};
use crate::ports::runtime::{self, Instant, Worker};
use crate::ports::transport::{EntryOutcomes, Probe, Proof};
use crate::service::machine::Machine;

/// A replica keeps the sums of this many entries, and the digests of this many states.
const SUMS_MAX: usize = 8192;
const MARKS_MAX: usize = 256;

/// A replica keeps the sums at this many snapshots. The latest may still be unwritten.
const ANCHORS_MAX: usize = 4;

/// A replica keeps this many digests that are in dispute.
const PINNED_MAX: usize = 16;

/// A replica that skips marks doubles its rate of hashing after this many marks in a row have finished in time.
const STREAK_MAX: u32 = 16;

/// A replica keeps this many bytes of the replies and events of one entry, and of all recent entries.
const ENTRY_BYTES_MAX: usize = 256 << 10;
const RECENT_BYTES_MAX: usize = 16 << 20;

/// Memory of a kept entry, or of the events of a record, beside their bytes.
const OVERHEAD_BYTES: usize = 128;

/// The running sums of the entries' hashes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sums {
    pub(super) exact: u64,
    /// Ignores the order of the bytes within the replies of an entry, and within the events of a record. Only receipts use it.
    pub(super) unordered: u64,
}

impl Sums {
    fn since(self, before: Sums) -> Sums {
        Sums {
            exact: self.exact.wrapping_sub(before.exact),
            unordered: self.unordered.wrapping_sub(before.unordered),
        }
    }
}

/// The sum of some bytes, and that of their squares. Their order changes neither, but any other change of one or two bytes shows.
///
/// Each reply passes through here. With sums of 16 bits, one vector instruction takes eight bytes.
#[derive(Clone, Copy, Default)]
struct ByteSums {
    plain: u16,
    squares: u16,
}

impl ByteSums {
    fn with(mut self, bytes: &[u8]) -> Self {
        for byte in bytes.iter().copied().map(u16::from) {
            self.plain = self.plain.wrapping_add(byte);
            self.squares = self.squares.wrapping_add(byte.wrapping_mul(byte));
        }
        self
    }

    /// Binds the sums to a log index. Stored receipts depend on this function.
    fn hash(self, index: u64) -> u64 {
        mix(index.rotate_left(32) ^ (u64::from(self.plain) << 16 | u64::from(self.squares)))
    }
}

/// The digests of one replica.
#[derive(Debug)]
pub(crate) struct Digests {
    /// The distance between two marks, in records. `None` if the replica hashes no states.
    mark_records: Option<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The log index at the end of each recent entry, and the running sum there. Never empty.
    sums: VecDeque<(u64, Sums)>,
    recent: VecDeque<RecentEntry>,
    recent_bytes: usize,
    /// The log index of each recent mark, and the digest of its state. `None` while a thread computes it.
    marks: VecDeque<(u64, Option<u64>)>,
    /// The log index up to which the state may come from another replica.
    received_at: u64,
    /// The digests that are in dispute. They stay when the sums and marks are forgotten.
    pinned: VecDeque<(Probe, u64)>,
    /// The replica hashes only each 2^`thinning`th mark, and has hashed `streak` of them since that has changed.
    thinning: u32,
    streak: u32,
    /// Whether this replica has fetched a snapshot from another one, and whether it knows of one that differs.
    has_fetched: bool,
    distrusts_others: bool,
    /// The log index of each of the latest snapshots, and the running sum there.
    anchors: VecDeque<(u64, Sums)>,
    check: ReceiptCheck,
}

#[derive(Debug)]
struct RecentEntry {
    last: u64,
    at: Instant,
    bytes: usize,
    outcomes: EntryOutcomes,
}

/// The replies and events of the entry that is being applied.
#[derive(Default)]
pub(crate) struct EntryDigest {
    /// The result must not depend on where a job ends. So replies and events have a checksum each.
    replies_crc: u32,
    events_crc: u32,
    unordered_replies: ByteSums,
    unordered_events: u64,
    replies: Vec<u8>,
    events: Vec<(u64, Bytes)>,
    event_bytes: usize,
    is_cut: bool,
}

impl EntryDigest {
    /// The entry's part of the running sum. `last` is the log index of its last record.
    pub(crate) fn hash(&self, last: u64) -> u64 {
        mix(mix(last) ^ (u64::from(self.replies_crc) << 32 | u64::from(self.events_crc)))
    }

    /// Adds the next replies.
    pub(crate) fn add_replies(&mut self, batch: &[u8]) {
        self.replies_crc = crc32c::crc32c_append(self.replies_crc, batch);
        self.unordered_replies = self.unordered_replies.with(batch);
        let kept = batch.len().min(ENTRY_BYTES_MAX - self.replies.len());
        self.replies.extend_from_slice(&batch[..kept]);
        self.is_cut |= kept < batch.len();
    }

    /// Adds the events of the record `index`.
    pub(crate) fn add_events(&mut self, index: u64, batch: &Bytes) {
        self.events_crc =
            crc32c::crc32c_append(crc32c::crc32c_append(self.events_crc, &index.to_le_bytes()), batch);
        self.unordered_events ^= ByteSums::default().with(batch).hash(index);
        self.event_bytes += OVERHEAD_BYTES + batch.len();
        if self.event_bytes <= ENTRY_BYTES_MAX {
            self.events.push((index, batch.clone()));
        } else {
            self.is_cut = true;
        }
    }
}

impl Digests {
    pub(crate) fn new(mark_records: Option<u64>) -> Self {
        let start = [(0, Sums::default())];
        let state = State { sums: start.into(), anchors: start.into(), ..State::default() };
        Digests { mark_records: mark_records.map(|records| records.max(1)), state: Mutex::new(state) }
    }

    /// Called before a leader fetches a snapshot from a follower. Returns `false` if it must not.
    pub(crate) fn begin_fetch(&self) -> bool {
        let mut state = lock(&self.state);
        state.has_fetched |= !state.distrusts_others;
        !state.distrusts_others
    }

    /// Called when another replica differs. Returns `true` once, if this replica may hold a snapshot from another one.
    pub(crate) fn distrust_others(&self) -> bool {
        let mut state = lock(&self.state);
        state.distrusts_others = true;
        std::mem::take(&mut state.has_fetched)
    }

    /// Called when a snapshot has replaced the state. The replica knows nothing about the records that it has skipped.
    pub(super) fn restart_at(&self, index: u64) {
        let mut state = lock(&self.state);
        let (_, sum) = state.last();
        if !planted::is(Bug::AuditAcrossSnapshot) {
            state.sums.clear();
        }
        state.sums.push_back((index, sum));
        state.anchors = [(index, sum)].into();
        if state.check.awaited().is_some_and(|receipt| receipt.after != index) {
            state.check = ReceiptCheck::Done;
        }
    }

    /// Forgets all digests, because the state that gave them was replaced.
    pub(super) fn disown(&self, index: u64) {
        self.restart_at(index);
        let mut state = lock(&self.state);
        state.pinned.clear();
        state.marks.retain(|(_, digest)| digest.is_none());
        state.check = ReceiptCheck::Done;
    }

    /// Remembers the sum at a snapshot.
    pub(super) fn anchor(&self, index: u64) {
        let state = &mut *lock(&self.state);
        if let (None, Ok(place)) =
            (state.sum_at_anchor(index), state.sums.binary_search_by_key(&index, |sum| sum.0))
        {
            state.anchors.push_front(state.sums[place]);
            state.anchors.truncate(ANCHORS_MAX);
        }
    }

    pub(super) fn check(&self) -> ReceiptCheck {
        lock(&self.state).check
    }

    pub(super) fn set_check(&self, check: ReceiptCheck) {
        lock(&self.state).check = check;
    }

    /// The receipt of the last run, if this run differs from it in a way that only deserves a warning.
    pub(crate) fn doubted(&self) -> Option<Receipt> {
        match lock(&self.state).check {
            ReceiptCheck::Reordered(receipt) | ReceiptCheck::Differs(receipt) => Some(receipt),
            _ => None,
        }
    }

    /// The receipt for the records after the snapshot at the log index `after`. An earlier receipt stays until a run confirms it.
    pub(crate) fn receipt(&self, incarnation: u64, build: u64, after: u64) -> Option<Receipt> {
        let state = lock(&self.state);
        let (last, sum) = state.last();
        let current = || {
            let Sums { exact, unordered } = sum.since(state.sum_at_anchor(after)?);
            // The nodes of a test cluster have no build.
            let origin = (build != 0).then_some(Origin { build, unordered_digest: unordered });
            Some(Receipt { incarnation, after, last, digest: exact, origin })
        };
        state
            .check
            .unconfirmed()
            .filter(|earlier| earlier.after == after)
            .or_else(current)
            .filter(|receipt| receipt.last > after)
    }

    /// Called before the replica installs a snapshot from another one, and at each later start.
    pub(crate) fn receive(&self, index: u64) {
        let received_at = &mut lock(&self.state).received_at;
        *received_at = index.max(*received_at);
    }

    pub(crate) fn received_at(&self) -> u64 {
        lock(&self.state).received_at
    }

    /// Adds an entry whose last record has the log index `last`.
    pub(super) fn add(&self, last: u64, entry: EntryDigest) {
        let hash = entry.hash(last);
        let unordered_hash = entry.unordered_replies.hash(last) ^ mix(entry.unordered_events);
        let bytes = 2 * size_of::<RecentEntry>()
            + OVERHEAD_BYTES
            + entry.replies.capacity()
            + entry.event_bytes.min(ENTRY_BYTES_MAX);
        let outcomes =
            EntryOutcomes { replies: entry.replies.into(), events: entry.events, is_cut: entry.is_cut };
        let mut state = lock(&self.state);
        let Sums { exact, unordered } = state.last().1;
        let sum = Sums { exact: exact.wrapping_add(hash), unordered: unordered.wrapping_add(unordered_hash) };
        if state.sums.len() >= SUMS_MAX {
            state.sums.pop_front();
        }
        state.sums.push_back((last, sum));
        if let Some(receipt) = state.check.awaited().filter(|receipt| receipt.last <= last) {
            let before = state.sum_at_anchor(receipt.after).filter(|_| receipt.last == last);
            state.check = state.check.concluded(before.map(|before| sum.since(before)));
        }
        state.recent.push_back(RecentEntry { last, at: Instant::now(), bytes, outcomes });
        state.recent_bytes += bytes;
        state.forget_while(|state, _| state.recent_bytes > RECENT_BYTES_MAX);
    }

    /// Whether a mark lies after the record `after`, up to the record `last`. A mark is the end of the entry that passes a multiple of the
    /// distance.
    pub(super) fn has_mark(&self, after: u64, last: u64) -> bool {
        self.mark_records.is_some_and(|records| after / records < last / records)
    }

    /// Whether to hash the state at this mark. If hashing takes too long, the replica takes only each second mark, then each fourth, and so
    /// on. So all replicas still have marks in common, however fast each one is.
    fn takes_mark(&self, index: u64) -> bool {
        let (state, number) = (&mut *lock(&self.state), index / self.mark_records.unwrap_or(1));
        if number.trailing_zeros() < state.thinning {
            return false;
        }
        let is_busy = state.marks.back().is_some_and(|(_, digest)| digest.is_none());
        if is_busy {
            crate::throttled!(
                warn,
                index,
                "hashing the state takes longer than the records between two marks: the audit skips some"
            );
            (state.thinning, state.streak) = (state.thinning + 1, 0);
        } else if state.streak >= STREAK_MAX {
            (state.thinning, state.streak) = (state.thinning.saturating_sub(1), 0);
        } else {
            state.streak += 1;
        }
        !is_busy
    }

    /// Captures the state at a mark, and hashes it on another thread.
    pub(super) fn mark(self: &Arc<Self>, index: u64, machine: &dyn Machine, version: u32) {
        if !self.takes_mark(index) {
            return;
        }
        let failed = move |reason: String| crate::throttled!(warn, index, reason, "the audit skips a state");
        let started = Worker::try_start("lovebird-audit").map_err(|error| error.to_string());
        let Ok((worker, capture)) =
            started.and_then(|worker| Ok((worker, machine.capture(version)?))).map_err(failed)
        else {
            return;
        };
        let mut state = lock(&self.state);
        if state.marks.len() >= MARKS_MAX {
            state.marks.pop_front();
        }
        state.marks.push_back((index, None));
        drop(state);
        let digests = self.clone();
        worker.submit(move || {
            runtime::give_way();
            let mut hasher = Hasher::default();
            let written = capture(&mut hasher).map_err(|error| failed(error.to_string()));
            let marks = &mut lock(&digests.state).marks;
            marks.pop_back();
            marks.extend(written.ok().map(|_| (index, Some(hasher.digest()))));
        });
    }

    /// The log index of the last record, and that of the last mark with a digest. Also drops the replies and events that are older than
    /// `age`.
    pub(crate) fn progress(&self, age: Duration) -> (u64, u64) {
        let mut state = lock(&self.state);
        state.forget_while(|_, oldest| oldest.at.until(Instant::now()) > age);
        let mark = state.marks.iter().rev().find(|(_, digest)| digest.is_some());
        (state.last().0, mark.map_or(0, |(index, _)| *index))
    }

    /// Memory of the recent replies and events.
    pub(crate) fn evidence_bytes(&self) -> u64 {
        lock(&self.state).recent_bytes as u64
    }

    pub(crate) fn shrink_evidence(&self, bytes: u64) {
        let mut state = lock(&self.state);
        state.forget_while(|state, _| state.recent_bytes as u64 > bytes);
        state.recent.shrink_to_fit();
    }

    /// The marks with a digest after this log index, oldest first.
    pub(crate) fn marks_after(&self, index: u64) -> Vec<u64> {
        lock(&self.state)
            .marks
            .iter()
            .filter(|(at, digest)| *at > index && digest.is_some())
            .map(|(at, _)| *at)
            .collect()
    }

    /// The end of an entry about halfway between two log indexes. `None` if no entry ends between them.
    pub(crate) fn between(&self, after: u64, last: u64) -> Option<u64> {
        let sums = &lock(&self.state).sums;
        let (from, to) =
            (sums.partition_point(|sum| sum.0 <= after), sums.partition_point(|sum| sum.0 < last));
        (from < to).then(|| sums[(from + to) / 2].0)
    }

    /// This replica's answer to a probe.
    pub(crate) fn prove(&self, probe: Probe) -> Proof {
        let state = lock(&self.state);
        if let Some((_, digest)) = state.pinned.iter().find(|(pinned, _)| *pinned == probe) {
            return Proof::Digest(probe, *digest);
        }
        let missing = |index| if state.last().0 < index { Proof::Later } else { Proof::Never };
        match probe {
            Probe::Outcomes { after, last } => {
                let sums = &state.sums;
                let (from, to) =
                    (sums.partition_point(|sum| sum.0 < after), sums.partition_point(|sum| sum.0 <= last));
                if from + 1 >= to {
                    return missing(last);
                }
                let ((after, before), (last, sum)) = (sums[from], sums[to - 1]);
                Proof::Digest(Probe::Outcomes { after, last }, sum.since(before).exact)
            }
            Probe::State(index) => match state.marks.iter().find(|(at, _)| *at == index) {
                Some((_, digest)) => digest.map_or(Proof::Later, |digest| Proof::Digest(probe, digest)),
                None => missing(index),
            },
            Probe::Entry(last) => match state.recent.binary_search_by_key(&last, |entry| entry.last) {
                Ok(place) => Proof::Entry(state.recent[place].outcomes.clone()),
                Err(_) => missing(last),
            },
        }
    }

    /// Keeps the digest for this probe, until many later ones were pinned.
    pub(crate) fn pin(&self, probe: Probe) {
        let Some(digest) = self.digest(probe) else { return };
        let pinned = &mut lock(&self.state).pinned;
        pinned.retain(|(other, _)| *other != probe);
        pinned.push_front((probe, digest));
        pinned.truncate(PINNED_MAX);
    }

    /// This replica's digest for exactly this probe.
    pub(crate) fn digest(&self, probe: Probe) -> Option<u64> {
        match self.prove(probe) {
            Proof::Digest(proven, digest) if proven == probe => Some(digest),
            _ => None,
        }
    }
}

impl State {
    fn sum_at_anchor(&self, index: u64) -> Option<Sums> {
        self.anchors.iter().find(|anchor| anchor.0 == index).map(|anchor| anchor.1)
    }

    fn last(&self) -> (u64, Sums) {
        self.sums[self.sums.len() - 1]
    }

    fn forget_while(&mut self, is_outdated: impl Fn(&State, &RecentEntry) -> bool) {
        while let Some(oldest) = self.recent.front().filter(|oldest| is_outdated(self, oldest)) {
            self.recent_bytes -= oldest.bytes;
            self.recent.pop_front();
            if self.recent.is_empty() {
                self.recent.shrink_to_fit();
            }
        }
    }
}

/// Hashes the bytes that are written to it.
#[derive(Default)]
pub(crate) struct Hasher {
    crc: u32,
    pub(crate) bytes: u32,
}

impl Hasher {
    /// Hashes a state. `None` if the service fails.
    pub(crate) fn of_state(machine: &dyn Machine, version: u32) -> Option<Hasher> {
        let mut hasher = Hasher::default();
        machine.capture(version).ok()?(&mut hasher).ok().map(|_| hasher)
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes = self.bytes.wrapping_add(bytes.len() as u32);
    }

    pub(crate) fn digest(&self) -> u64 {
        u64::from(self.bytes) << 32 | u64::from(self.crc)
    }
}

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// A replica that starts at the log index `start`, and applies entries of ten records up to `end`.
    fn replica(start: u64, end: u64, reply: impl Fn(u64) -> u8) -> Digests {
        let digests = Digests::new(None);
        digests.restart_at(start);
        for last in (start + 10..=end).step_by(10) {
            let mut entry = EntryDigest::default();
            (last - 9..=last).for_each(|index| entry.add_replies(&[reply(index)]));
            digests.add(last, entry);
        }
        digests
    }

    #[test]
    fn replicas_with_different_starts_agree_on_the_records_that_both_have_applied() {
        let (early, late) = (replica(0, 100, |_| 1), replica(40, 80, |_| 1));
        let common = Probe::Outcomes { after: 40, last: 80 };
        assert_eq!(
            late.prove(Probe::Outcomes { after: 0, last: 100 }),
            Proof::Digest(common, early.digest(common).unwrap())
        );
        assert_eq!(late.prove(Probe::Outcomes { after: 80, last: 100 }), Proof::Later);
        assert_eq!(late.prove(Probe::Outcomes { after: 0, last: 40 }), Proof::Never);
    }

    #[test]
    fn replicas_that_hash_slowly_still_share_most_marks_of_the_slowest() {
        let hashed = |marks_per_hash: u64| -> Vec<u64> {
            let (digests, mut done_at) = (Digests::new(Some(1)), 0);
            let takes = |mark: &u64| {
                lock(&digests.state).marks = [(0, (*mark >= done_at).then_some(0))].into();
                let takes = digests.takes_mark(*mark);
                done_at = if takes { mark + marks_per_hash } else { done_at };
                takes
            };
            (1..2000).filter(takes).collect()
        };
        let [fast, middle, slow] = [11, 14, 17].map(hashed);
        let common = slow.iter().filter(|mark| fast.contains(mark) && middle.contains(mark)).count();
        assert!(slow.len() > 40 && common > slow.len() * 3 / 4, "{common} of {}", slow.len());
    }

    #[test]
    fn one_wrong_reply_shows_in_each_range_that_holds_it() {
        let (sound, wrong) =
            (replica(0, 100, |_| 1), replica(0, 100, |index| if index == 55 { 3 } else { 1 }));
        for (after, last) in
            (0..10).flat_map(|after| (after + 1..=10).map(move |last| (after * 10, last * 10)))
        {
            let probe = Probe::Outcomes { after, last };
            assert_eq!(sound.digest(probe) != wrong.digest(probe), after < 55 && 55 <= last, "{probe:?}");
        }
        assert_eq!(
            [sound.between(0, 100), sound.between(40, 60), sound.between(50, 60)],
            [Some(50), Some(50), None]
        );
    }
}
