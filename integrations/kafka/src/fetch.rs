//! Answers the fetches of one connection: finds each partition's end, waits for messages, and shares the memory among the cursors.
//!
//! A cursor with a backlog needs a reservation for its buffers. In each fetch, one cursor may read without, and loses its buffers
//! afterwards. So a client makes progress with any budget.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use lovebird_core::ports::budget::{Account, EACH_BYTES, Reservation};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use crate::broker::{Broker, Partition, View};
use crate::cursor::Cursor;
use crate::epochs;
use crate::peers::PEERS_AGE_MAX;
use crate::wire::request::{Fetch, FetchFrom};
use crate::wire::{Code, Response};

/// Limits of one response, however much the client allows.
const PARTITION_BYTES_MAX: usize = 1 << 20;
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Memory of a reader with a backlog, and of one that waits at the end of its log.
const READING_BYTES: usize = 2 << 20;
const WAITING_BYTES: usize = 8 << 10;

/// A fetch waits this long for records that the log has, even if the client allows less.
const READ_TIME: Duration = Duration::from_secs(2);

/// The same if other partitions have enough for a response.
const GRACE: Duration = Duration::from_millis(50);

/// A cursor closes after this time without a fetch.
const UNUSED_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Fetcher {
    account: Account,
    open: BTreeMap<(String, i32), Open>,
    /// Counts the fetches, so that the cursors without a reservation take turns.
    turn: usize,
}

/// A cursor, and what the fetches know about it.
struct Open {
    cursor: Cursor,
    held: Option<Reservation>,
    used: Instant,
    /// The offset at which the nearest replica's log begins.
    start: i64,
    /// Whether this node led the group at the last fetch.
    has_led: bool,
}

impl Fetcher {
    pub(crate) fn new(account: Account) -> Fetcher {
        Fetcher { account, open: BTreeMap::new(), turn: 0 }
    }

    pub(crate) fn close_unused(&mut self) {
        self.open.retain(|_, open| open.used.elapsed() < UNUSED_MAX);
    }

    pub(crate) fn close_all(&mut self) {
        self.open.clear();
    }

    /// Prepares the next response while the client works on the last one. Waits for no record.
    pub(crate) async fn read_ahead(&mut self) {
        for Open { cursor, .. } in self.open.values_mut().filter(|open| open.held.is_some()) {
            while cursor.is_behind() && cursor.advance().now_or_never().is_some() {
                yield_now().await;
            }
        }
    }

    /// `hurry` ends the wait for messages.
    pub(crate) async fn answer(
        &mut self,
        view: View<'_>,
        fetch: Fetch<'_>,
        hurry: &Notify,
        out: &mut Response,
    ) {
        let deadline = Instant::now() + WAIT_MAX.min(Duration::from_millis(fetch.wait_ms as u64));
        let room = self.account.hold_spare(fetch.bytes_max.min(RESPONSE_BYTES_MAX));
        let bytes_max = room.as_ref().map_or(fetch.bytes_max.min(EACH_BYTES / 2), Reservation::bytes);

        // A cursor continues if the client asks for what it has prepared.
        let mut asked = Vec::new();
        for (id @ (topic, number), mut from) in fetch.partitions {
            from.limit = from.limit.min(bytes_max).clamp(1, PARTITION_BYTES_MAX);
            let known = self.open.remove(&(topic.to_owned(), number));
            asked.push((id, (known.filter(|open| open.cursor.sent == from.offset), from)));
        }
        let locate = |partition, (known, from)| Open::locate(view.broker, partition, known, from);
        let mut located = view.each(asked, locate).await;

        // The client hears of an error at once. But a shard may be down for long, and some clients would ask for it without a pause.
        let has_error =
            located.iter().any(|(_, open)| !matches!(open, Ok(_) | Err(Code::NotLeaderOrFollower)));
        let bytes_min = if has_error { 0 } else { fetch.bytes_min.min(bytes_max) };
        let cursors = self.admit(located.iter_mut().filter_map(|(_, open)| open.as_mut().ok()));
        tokio::select! {
            biased;
            () = collect(cursors, bytes_min, deadline) => {}
            () = hurry.notified() => {}
            // A shutdown ends a long poll as soon as the metadata of all nodes names another broker.
            () = view.broker.drain.after(PEERS_AGE_MAX) => {}
        }

        let (mut parts, mut bytes) = (Vec::new(), 0);
        for (id @ (topic, number), open) in located {
            let part = open.and_then(|mut open| {
                let batches = open.cursor.take(bytes_max.saturating_sub(bytes), bytes == 0)?;
                bytes += batches.iter().map(Vec::len).sum::<usize>();
                let part = (open.start, open.cursor.end, batches);
                if !open.reserve(&self.account) {
                    open.cursor.rewind();
                }
                self.open.insert((topic.to_owned(), number), Open { used: Instant::now(), ..open });
                Ok(part)
            });
            parts.push((id, part));
        }
        // Session 0 tells the client to name all its partitions in each fetch.
        out.throttle(1).since(7, |out| out.code(Code::None).i32(0)).each(&parts, |out, part| {
            let failed = (-1, -1, Vec::new());
            let (start, end, batches) = part.as_ref().unwrap_or(&failed);
            // All offsets are stable, no transaction is aborted, and no other replica is preferred.
            out.code(Code::of(part)).i64(*end).i64(*end).since(5, |out| out.i64(*start));
            out.count(0).since(11, |out| out.i32(-1)).count(batches.iter().map(Vec::len).sum());
            batches.iter().fold(out, |out, batch| out.raw(batch));
        });
    }

    /// Chooses the cursors that may read in this fetch.
    fn admit<'a>(&mut self, all: impl Iterator<Item = &'a mut Open>) -> Vec<&'a mut Cursor> {
        let (mut admitted, mut others) = (Vec::new(), Vec::new());
        for open in all {
            if open.reserve(&self.account) {
                admitted.push(&mut open.cursor);
            } else if open.cursor.sent < open.cursor.end {
                others.push(&mut open.cursor);
            }
        }
        self.turn = self.turn.wrapping_add(1);
        admitted.extend(self.turn.checked_rem(others.len()).map(|place| others.swap_remove(place)));
        admitted
    }
}

impl Open {
    /// Finds both ends of the partition, and checks the offset. Only the reader can tell that all replicas have purged it.
    async fn locate(
        broker: &Broker,
        partition: Partition,
        known: Option<Open>,
        FetchFrom { offset, limit, believed }: FetchFrom,
    ) -> Result<Open, Code> {
        if broker.drain.has_begun() {
            return Err(Code::NotLeaderOrFollower);
        }
        let known = known.filter(|open| open.cursor.partition.group == partition.group);
        // A leader that has caught up once stays ahead. It need not ask the others for each long poll, which would keep the group awake.
        let leads =
            broker.has_leader() && broker.node.replica(partition.group).is_some_and(|replica| replica.leads);
        let is_ahead = leads && known.as_ref().is_some_and(|open| open.has_led && offset <= open.cursor.end);
        let end = partition.topic.offset_of(partition.backlog(0, !is_ahead).await?.end.index() + 1);
        let status = partition.status().await?;
        let epoch = epochs::of_term(status.term);
        epochs::check(believed, epoch)?;
        let first = if partition.topic.is_compacted { 1 } else { partition.first_index_in(&status) };
        let start = partition.topic.offset_of(first);
        let (mut cursor, held) =
            known.map_or_else(|| (Cursor::new(partition, offset), None), |open| (open.cursor, open.held));
        if limit < cursor.bytes_max {
            cursor.rewind();
        }
        (cursor.end, cursor.bytes_max) = (cursor.end.max(end), limit);
        cursor.epoch = cursor.epoch.max(epoch);
        if !(0..=cursor.end).contains(&offset) || cursor.partition.topic.is_of_earlier_log(offset) {
            return Err(Code::OffsetOutOfRange);
        }
        Ok(Open { cursor, held, used: Instant::now(), start: start.min(offset.max(1)), has_led: leads })
    }

    /// Adapts the reservation to the cursor. Returns whether it has one.
    fn reserve(&mut self, account: &Account) -> bool {
        let Cursor { sent, end, bytes, bytes_max, .. } = self.cursor;
        let needed = if sent < end { READING_BYTES + bytes.max(bytes_max) } else { WAITING_BYTES };
        self.held = None;
        self.held = account.hold_spare(needed + self.cursor.kept_bytes());
        self.held.is_some()
    }
}

/// Lets the cursors read until they have `bytes_min` bytes, or until the deadline.
async fn collect(cursors: Vec<&mut Cursor>, bytes_min: usize, deadline: Instant) {
    async fn step(cursor: &mut Cursor) -> (usize, bool, &mut Cursor) {
        let (bytes, was_behind) = (cursor.bytes, cursor.is_behind());
        cursor.advance().await;
        (cursor.bytes - bytes, was_behind, cursor)
    }
    let begun = Instant::now();
    let mut bytes: usize = cursors.iter().map(|cursor| cursor.bytes).sum();
    let mut behind = cursors.iter().filter(|cursor| cursor.is_behind()).count();
    let mut is_any_full = cursors.iter().any(|cursor| cursor.is_full());
    let mut steps: FuturesUnordered<_> =
        cursors.into_iter().filter(|cursor| !cursor.is_full()).map(step).collect();
    loop {
        let until = match behind {
            0 if is_any_full || bytes >= bytes_min => return,
            0 => deadline,
            _ if is_any_full || bytes >= bytes_min.max(1) => begun + GRACE,
            _ => deadline.max(begun + READ_TIME),
        };
        let (added, was_behind, cursor) = match timeout_at(until, steps.next()).await {
            Ok(Some(stepped)) => stepped,
            Ok(None) => return tokio::time::sleep_until(until).await,
            Err(_) => return,
        };
        (bytes, behind) = (bytes + added, behind + usize::from(cursor.is_behind()) - usize::from(was_behind));
        match cursor.is_full() {
            true => is_any_full = true,
            false => steps.push(step(cursor)),
        }
        // Encoding takes time, and consensus runs on the same threads.
        yield_now().await;
        if Instant::now() >= until {
            return;
        }
    }
}
