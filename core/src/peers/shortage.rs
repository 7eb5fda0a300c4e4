//! The verdict on the [room](crate::ports::room) of this node's disk, and what the other nodes have reported of theirs. All groups of a
//! node share it. The admission of commands, the handover, the metric and the status all read this one verdict.
//!
//! A node that lacks room keeps telling the others. Any other node says nothing.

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

/// Entries that did not fit count in the verdict for this long. If they fit on no node, the leader changes at most this often.
pub(crate) const REFUSAL_LIFETIME: Duration = Duration::from_secs(60);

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

/// Entries that this node has turned down because of their size.
#[derive(Clone, Copy)]
struct Refusal {
    at: Instant,
    bytes: u64,
    /// The worst shortage that they were allowed to leave.
    tolerated: Shortage,
}

/// See the module.
pub(crate) struct Shortages {
    room: Room,
    /// The bytes of the entries since [`Shortages::admit`] last measured the disk.
    unmeasured: AtomicU64,
    reserve_open_until: Mutex<Option<Instant>>,
    refusal: Mutex<Option<Refusal>>,
    reports: Mutex<SmallMap<NodeId, (Shortage, Instant)>>,
    /// When each other node last reported that it has refused a command for its size.
    refusals: Mutex<SmallMap<NodeId, Instant>>,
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
            refusal: Mutex::default(),
            reports: Mutex::default(),
            refusals: Mutex::default(),
            holders: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// This node's shortage. A leader that has turned down a command for its size lacks room for commands, until that one fits.
    pub(crate) fn own(&self) -> Shortage {
        let for_commands = self.after_refused_entries().min(Shortage::OnlyReserve);
        self.as_follower().max(for_commands)
    }

    /// The shortage that the other nodes count on for a majority. A follower that cannot take its next entries is full, however large
    /// they are. But a large command that this node has refused as a leader says nothing about the next, small one.
    pub(crate) fn as_follower(&self) -> Shortage {
        let was_follower =
            lock(&self.refusal).is_some_and(|refusal| refusal.tolerated == Shortage::ReserveSpent);
        self.after(0).max(if was_follower { self.after_refused_entries() } else { Shortage::None })
    }

    /// The shortage that the entries which this node has lately turned down would leave, if they still do not fit.
    fn after_refused_entries(&self) -> Shortage {
        let refusal =
            lock(&self.refusal).filter(|refusal| refusal.at.until(Instant::now()) < REFUSAL_LIFETIME);
        let shortage =
            |refusal: Refusal| Some(self.after(refusal.bytes)).filter(|it| *it > refusal.tolerated);
        refusal.and_then(shortage).unwrap_or(Shortage::None)
    }

    /// Whether another node has room to lead, by its reports.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        self.of(node) == Shortage::None && !lock(&self.refusals).get(&node).is_some_and(|at| is_recent(*at))
    }

    pub(crate) fn hear_of_refusal(&self, node: NodeId) {
        lock(&self.refusals).insert(node, Instant::now());
    }

    /// Whether the disk is below its first mark, or turns down entries.
    pub(crate) fn is_tight(&self) -> bool {
        self.room.latest().is_some_and(|disk| disk.spare_bytes() < 0) || self.own() > Shortage::None
    }

    /// Whether it is inodes that this node lacks.
    pub(crate) fn lacks_inodes(&self) -> bool {
        self.room.latest().is_some_and(Measurement::lacks_inodes)
    }

    /// Tells an operator what the disk lacks, and what to do about it. `None` unless the disk [is tight](Shortages::is_tight).
    pub(crate) fn trouble(&self) -> Option<String> {
        if !self.is_tight() {
            return None;
        }
        let (cause, remedy) = match self.lacks_inodes() {
            true => (" (too few inodes are free)", "remove some files"),
            false => ("", "free some space"),
        };
        let mut text = match self.own() {
            Shortage::None => {
                let mib = self.room.latest().map_or(0, |disk| disk.free >> 20);
                format!(
                    "the disk is almost full{cause}: {mib} MiB are free; a cluster without room refuses commands, so {remedy}"
                )
            }
            Shortage::OnlyReserve => format!(
                "the disk has no room for commands{cause}: {remedy}, or run `lovebird use-reserve` and delete data"
            ),
            Shortage::ReserveSpent => {
                format!("the disk has no room for commands{cause}, and its reserve is spent: {remedy}")
            }
            Shortage::Full => {
                format!(
                    "the disk has no room for commands{cause}, so this node has paused its replication: {remedy}"
                )
            }
        };
        let holders: Vec<String> = lock(&self.holders).iter().map(Holder::to_string).collect();
        if !holders.is_empty() {
            text += &format!(
                ". The log is held by {}, and deleting data does not free it",
                holders.join(" and ")
            );
        }
        Some(text)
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

    /// Called before entries of this size enter the log. Returns the shortage that they would leave. If that is worse than `tolerated`,
    /// the caller must turn them down.
    pub(crate) async fn admit(&self, bytes: u64, tolerated: Shortage) -> Shortage {
        let Some(disk) = self.room.latest() else { return Shortage::None };
        let written = bytes + WRITE_BYTES_MIN;
        let unmeasured = self.unmeasured.fetch_add(written, Ordering::Relaxed) + written;
        let spare =
            disk.free.saturating_sub(3 * disk.floor() + self.room.earmarked_bytes()).max(disk.floor());
        let before = (unmeasured > spare / SPARE_ROOM_DIVISOR).then(|| self.own());
        if before.is_some() {
            // These entries are not on the disk yet, so they count towards the next measurement.
            self.unmeasured.store(written, Ordering::Relaxed);
            self.measure().await;
        }

        let shortage = self.after(bytes);
        // If even the smallest entry would be turned down, the size adds nothing to the verdict.
        let is_too_large = shortage > tolerated && self.after(0) <= tolerated;
        let before = before.or_else(|| is_too_large.then(|| self.own()));
        if is_too_large {
            *lock(&self.refusal) = Some(Refusal { at: Instant::now(), bytes, tolerated });
        }
        if before.is_some_and(|before| before != self.own()) {
            self.changed.notify_one();
        }
        shortage
    }

    /// Whether this node, as a follower, has room for entries of this size.
    pub(crate) async fn admits(&self, bytes: u64) -> bool {
        self.admit(bytes, Shortage::ReserveSpent).await <= Shortage::ReserveSpent
    }

    pub(crate) async fn measure(&self) -> Option<Measurement> {
        let room = self.room.clone();
        runtime::blocking(move || room.measure()).await
    }

    /// The shortage after `bytes` more bytes.
    fn after(&self, bytes: u64) -> Shortage {
        let Some(disk) = self.room.latest() else { return Shortage::None };
        let free = disk.free.saturating_sub(bytes).saturating_sub(self.room.earmarked_bytes());
        // A store does not shrink when rows are deleted, but it uses their pages again.
        let has_third_floor =
            || free + self.room.reusable_bytes() >= 3 * disk.floor() && disk.inode_floors() >= 3;
        match (free / disk.floor().max(1)).min(disk.inode_floors()) {
            0 => Shortage::Full,
            1 => Shortage::ReserveSpent,
            2 if !has_third_floor() && !self.is_reserve_open() => Shortage::OnlyReserve,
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
