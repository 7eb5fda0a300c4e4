//! Which nodes lack [room](crate::ports::room) on their disks. All groups of a node share this knowledge.
//!
//! A node that lacks room keeps telling the others. Any other node says nothing, and neither does an older release.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::collections::SmallMap;
use crate::format::identity::NodeId;
use crate::ports::extension::Holder;
use crate::ports::room::{Measurement, Room};
use crate::ports::runtime::{self, Instant, lock};

/// A shortage counts for this long after it was last reported.
pub(crate) const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// An operator opens the reserve for this long.
const RESERVE_TIME: Duration = Duration::from_secs(600);

/// The least that one write takes in the log.
const WRITE_BYTES_MIN: u64 = 512;

/// A command may take several times its size. So the node measures again after this part of its spare room.
const SPARE_ROOM_DIVISOR: u64 = 16;

/// How badly a node lacks room. The numbers appear in a metric and in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    None = 0,
    /// Only the reserve is left, and it is closed.
    OnlyReserve = 1,
    ReserveSpent = 2,
    /// The node takes no records, not even as a follower.
    Full = 3,
}

impl Shortage {
    pub(crate) const ALL: [Shortage; 4] =
        [Shortage::None, Shortage::OnlyReserve, Shortage::ReserveSpent, Shortage::Full];
}

/// See the module.
pub(crate) struct Shortages {
    room: Room,
    /// The bytes of the entries since [`Shortages::expect`] last measured the disk.
    unmeasured: AtomicU64,
    reserve_open_until: Mutex<Option<Instant>>,
    /// When this node last turned down entries from a leader, and their size.
    turned_down: Mutex<Option<(Instant, u64)>>,
    reports: Mutex<SmallMap<NodeId, (Shortage, Instant)>>,
    /// Who takes room in this node's logs, in order. This is known only while some node is short of room.
    pub(crate) holders: Mutex<Vec<Holder>>,
    /// Notified when the other nodes should soon hear of this node's shortage.
    pub(crate) changed: Notify,
}

impl Shortages {
    pub(crate) fn new(room: Room) -> Self {
        Shortages {
            room,
            unmeasured: AtomicU64::new(0),
            reserve_open_until: Mutex::default(),
            turned_down: Mutex::default(),
            reports: Mutex::default(),
            holders: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// This node's shortage. A follower that cannot take its next entries is full, however large they are.
    pub(crate) fn own(&self) -> Shortage {
        let waiting = lock(&self.turned_down).filter(|(at, _)| is_recent(*at));
        match waiting {
            Some((_, bytes)) if self.after(bytes) == Shortage::Full => Shortage::Full,
            _ => self.after(0),
        }
    }

    /// The shortage that another node has reported.
    pub(crate) fn of(&self, node: NodeId) -> Shortage {
        let report = lock(&self.reports).get(&node).copied();
        report.filter(|(_, at)| is_recent(*at)).map_or(Shortage::None, |(shortage, _)| shortage)
    }

    /// Whether any node lacks room.
    pub(crate) fn exist(&self) -> bool {
        self.own() > Shortage::None || lock(&self.reports).values().any(|(_, at)| is_recent(*at))
    }

    pub(crate) fn hear(&self, node: NodeId, shortage: Shortage) {
        let mut reports = lock(&self.reports);
        reports.retain(|other, (_, at)| *other != node && is_recent(*at));
        if shortage > Shortage::None {
            reports.insert(node, (shortage, Instant::now()));
        }
    }

    pub(crate) fn open_reserve(&self) {
        *lock(&self.reserve_open_until) = Some(Instant::now() + RESERVE_TIME);
        self.changed.notify_one();
    }

    /// Called before entries of this size enter the log. Returns the shortage that they would leave.
    pub(crate) async fn expect(&self, bytes: u64) -> Shortage {
        let Some(disk) = self.room.latest() else { return Shortage::None };
        let written = bytes + WRITE_BYTES_MIN;
        let unmeasured = self.unmeasured.fetch_add(written, Ordering::Relaxed) + written;
        let spare = disk.free.saturating_sub(3 * disk.floor()).max(disk.floor());
        if unmeasured > spare / SPARE_ROOM_DIVISOR {
            // These entries are not on the disk yet, so they count towards the next measurement.
            self.unmeasured.store(written, Ordering::Relaxed);
            let before = self.own();
            self.measure().await;
            if self.own() != before {
                self.changed.notify_one();
            }
        }
        self.after(bytes)
    }

    /// Whether this node, as a follower, has room for entries of this size.
    pub(crate) async fn admits(&self, bytes: u64) -> bool {
        let fits = self.expect(bytes).await < Shortage::Full;
        if !fits {
            *lock(&self.turned_down) = Some((Instant::now(), bytes));
        }
        fits
    }

    pub(crate) async fn measure(&self) -> Option<Measurement> {
        let room = self.room.clone();
        runtime::blocking(move || room.measure()).await
    }

    /// The shortage after `bytes` more bytes.
    fn after(&self, bytes: u64) -> Shortage {
        let Some(disk) = self.room.latest() else { return Shortage::None };
        let free = disk.free.saturating_sub(bytes);
        match free / disk.floor().max(1) {
            0 => Shortage::Full,
            1 => Shortage::ReserveSpent,
            // A store does not shrink when rows are deleted, but it uses their pages again.
            2 if free + self.room.reusable_bytes() < 3 * disk.floor() && !self.is_reserve_open() => {
                Shortage::OnlyReserve
            }
            _ => Shortage::None,
        }
    }

    fn is_reserve_open(&self) -> bool {
        lock(&self.reserve_open_until).is_some_and(|until| Instant::now() < until)
    }
}

fn is_recent(at: Instant) -> bool {
    at.until(Instant::now()) < REPORT_LIFETIME
}
