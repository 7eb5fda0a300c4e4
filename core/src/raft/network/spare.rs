//! Sends fewer and larger appends to a follower that no quorum needs.
//!
//! An append costs a follower a message, a sync and a reply, whatever its size. But an entry commits as soon as the fastest majority has
//! it. So the slowest follower of a group becomes its *spare*, and its stream rests after each append while new entries collect.
//!
//! 1. A follower that has acknowledged several entries in a row after all the others takes the seat of the spare, if that is free.
//!    While a member is down, nobody does.
//! 2. After each rest, the stream checks that the others have committed something without it. If not, the spare was needed: it gets
//!    its entries at once, and nobody rests for a while. So a follower that stalls delays the writes of one rest.
//! 3. The seat falls free after a while, and the followers race again. So it follows the speed of their disks and links.
//!
//! A follower on which a query or a subscriber waits does not rest. Neither does one that is catching up.
//!
//! All this only decides when an append leaves. Consensus counts the same acknowledgements.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::entry::RaftEntry;

use super::commits::{Request, Requests};
use crate::format::identity::RaftId;
use crate::ports::runtime::{self, Instant, lock};
use crate::raft::leadership::followers::Follower;

/// A follower becomes the spare after this many late acknowledgements in a row.
const LOST_RACES: u32 = 3;

/// A rest lasts this many of the follower's round trips, and at most half of the heartbeat interval.
const ROUND_TRIPS_PER_REST: u32 = 4;

/// The seat stays taken, or closed, for this time.
const TENURE: Duration = Duration::from_secs(1);

/// What the streams of one leader share.
#[derive(Debug, Default)]
pub(super) struct Race {
    /// A runner lasts as long as openraft has a connection to its follower.
    runners: Vec<Weak<Runner>>,
    /// The seat, and the time at which it falls free.
    seat: Option<(Seat, Instant)>,
}

#[derive(Clone, Copy, Debug)]
enum Seat {
    Taken { by: RaftId, rest: Duration },
    Closed,
}

impl Race {
    fn seat(&self) -> Option<Seat> {
        self.seat.filter(|(_, end)| Instant::now() < *end).map(|(seat, _)| seat)
    }

    /// Whether `id` has rivals, and all of them have acknowledged this entry.
    fn is_last(&self, id: RaftId, raft_index: u64) -> bool {
        let rivals = self.runners.iter().filter_map(Weak::upgrade).filter(|runner| runner.id != id);
        rivals.map(|rival| rival.acknowledged.load(Ordering::Relaxed)).min() >= Some(raft_index)
    }
}

/// One follower's part in the race.
#[derive(Debug)]
pub(super) struct Runner {
    race: Arc<Mutex<Race>>,
    id: RaftId,
    rest_max: Duration,
    /// The raft index of its latest acknowledgement.
    acknowledged: AtomicU64,
    /// The number of races that this follower has lost in a row, and its shortest round trip in them.
    losses: Mutex<Option<(u32, Duration)>>,
}

impl Runner {
    /// All connections to a follower get the same runner.
    pub(super) fn join(race: &Arc<Mutex<Race>>, id: RaftId, heartbeat: Duration) -> Arc<Runner> {
        let runners = &mut lock(race).runners;
        runners.retain(|runner| runner.strong_count() > 0);
        if let Some(known) = runners.iter().filter_map(Weak::upgrade).find(|runner| runner.id == id) {
            return known;
        }
        let runner = Arc::new(Runner {
            race: race.clone(),
            id,
            rest_max: heartbeat / 2,
            acknowledged: AtomicU64::new(0),
            losses: Mutex::default(),
        });
        runners.push(Arc::downgrade(&runner));
        runner
    }

    /// Called when this follower has acknowledged entries up to `raft_index`, which left at the time `sent`.
    pub(super) fn finish(&self, raft_index: u64, sent: Instant) {
        let (mut race, mut losses) = (lock(&self.race), lock(&self.losses));
        self.acknowledged.store(raft_index, Ordering::Relaxed);
        if race.seat().is_some() || !race.is_last(self.id, raft_index) {
            return *losses = None;
        }
        let now = Instant::now();
        let (count, shortest) = losses.get_or_insert((0, Duration::MAX));
        *count += 1;
        *shortest = sent.until(now).min(*shortest);
        if *count >= LOST_RACES {
            let rest = self.rest_max.min(*shortest * ROUND_TRIPS_PER_REST);
            race.seat = Some((Seat::Taken { by: self.id, rest }, now + TENURE));
        }
    }

    /// The length of a rest, if this follower is the spare.
    fn rest(&self) -> Option<Duration> {
        match lock(&self.race).seat()? {
            Seat::Taken { by, rest } if by == self.id => Some(rest),
            _ => None,
        }
    }

    fn close_seat(&self) {
        crate::sometimes!("a quorum needs the spare follower");
        lock(&self.race).seat = Some((Seat::Closed, Instant::now() + TENURE));
    }
}

/// Passes openraft's requests on, and rests between them as the module describes. openraft reads the log when it is asked for a request,
/// so the one after a rest has all new entries.
pub(super) fn rest_if_spare(requests: Requests, runner: Arc<Runner>, follower: Arc<Follower>) -> Requests {
    let resting = Resting { requests, runner, follower, has_sent_newest: false };
    stream::unfold(resting, async |mut resting| Some((resting.next().await?, resting))).boxed()
}

struct Resting {
    requests: Requests,
    runner: Arc<Runner>,
    follower: Arc<Follower>,
    /// Whether the last request had entries, and all committed ones were among them.
    has_sent_newest: bool,
}

impl Resting {
    async fn next(&mut self) -> Option<Request> {
        let rested = self.rest().await;
        let request = self.requests.next().await?;
        let last = request.entries.last().map(RaftEntry::log_id);
        // An entry that comes long after the rest has not waited for it.
        let has_waited = rested.is_some_and(|(rest, end)| end.until(Instant::now()) < rest / 2);
        if has_waited && last.is_some() && request.leader_commit <= request.prev_log_id {
            self.runner.close_seat();
        }
        self.has_sent_newest = last.is_some() && request.leader_commit <= last;
        Some(request)
    }

    /// Returns the length and the end of a whole rest.
    async fn rest(&mut self) -> Option<(Duration, Instant)> {
        let rest = self.has_sent_newest.then(|| self.runner.rest())??;
        tokio::select! {
            biased;
            () = self.follower.until_commits_are_awaited() => None,
            () = runtime::sleep(rest) => {
                crate::sometimes!("a spare follower gets its entries after a rest");
                Some((rest, Instant::now()))
            }
        }
    }
}
