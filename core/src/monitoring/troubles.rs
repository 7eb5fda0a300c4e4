//! Finds the troubles in a sample of a node, and describes them in plain words.

use std::time::Duration;

use crate::collections::SmallMap;
use crate::format::identity::NodeId;
use crate::ports::transport::Health;

/// A disk is slow if a write needs this long to become durable.
const SYNC_MAX: Duration = Duration::from_millis(200);

/// A disk is almost full below this free space. The log alone needs 128 MiB for its next two files.
const FREE_DISK_BYTES_MIN: u64 = 256 << 20;

/// A wall clock is wrong if it differs from log time by more than this. Log time itself loses a little at each election under load.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 5000;

/// The node warns this long before its certificate expires.
const CERTIFICATE_SECONDS_MIN: i64 = 7 * 24 * 3600;

/// A problem that lasts for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    NoLeader,
    CatchingUp,
    LostPeer(NodeId),
    SlowDisk,
    SlowWorld,
    FullDisk,
    NoSnapshot,
    WrongClock,
    CertificateEnds,
}

impl Trouble {
    /// A trouble counts only after it has lasted this long. So a normal start or election causes no warning.
    pub(super) fn begins_after(self) -> Duration {
        match self {
            Trouble::NoLeader | Trouble::CatchingUp | Trouble::SlowWorld => Duration::from_secs(3),
            Trouble::WrongClock => Duration::from_secs(1),
            _ => Duration::ZERO,
        }
    }

    /// A trouble is over after it has been absent for this long.
    pub(super) fn ends_after(self) -> Duration {
        match self {
            Trouble::SlowDisk | Trouble::SlowWorld => Duration::from_secs(5),
            _ => Duration::ZERO,
        }
    }

    /// The sentence for the end of the trouble. `None` if the node can no longer tell whether the trouble lasts.
    pub(super) fn end(self, sample: &Sample) -> Option<String> {
        Some(match self {
            Trouble::NoLeader => "this node has a leader now".to_owned(),
            Trouble::CatchingUp if sample.health != Health::Ready => return None,
            Trouble::CatchingUp => "this node has caught up".to_owned(),
            Trouble::LostPeer(peer) if !sample.silences.contains_key(&peer) => return None,
            Trouble::LostPeer(peer) => format!("regained contact with node {peer}"),
            Trouble::SlowDisk => "the disk is no longer slow".to_owned(),
            Trouble::SlowWorld if sample.longest_sync >= SYNC_MAX => return None,
            Trouble::SlowWorld => "the cluster is no longer slow".to_owned(),
            Trouble::FullDisk => "the disk has enough free space again".to_owned(),
            Trouble::NoSnapshot => "snapshots work again".to_owned(),
            Trouble::WrongClock => "the clock of this node agrees with log time again".to_owned(),
            Trouble::CertificateEnds => "this node has a new certificate".to_owned(),
        })
    }
}

/// Why a node is not ready, however far it has applied the log of its first group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Delay {
    HangingDisk,
    Replacement,
    Groups,
}

impl Delay {
    fn text(self) -> &'static str {
        match self {
            Delay::HangingDisk => "this node is not ready, because its disk does not finish a write",
            Delay::Replacement => {
                "this node is not ready, because its new disk has not replaced the former one yet"
            }
            Delay::Groups => {
                "this node is not ready, because it waits for some of its groups: see `lovebird groups`"
            }
        }
    }
}

/// The facts about a node that may show a trouble.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) health: Health,
    pub(crate) delay: Option<Delay>,
    /// Whether the node is a member of a formed cluster.
    pub(crate) is_member: bool,
    /// The initial members for which a new cluster waits, with their addresses.
    pub(crate) absent_members: Vec<(NodeId, String)>,
    /// Time since each peer's last answer. Empty unless this node leads.
    pub(crate) silences: SmallMap<NodeId, Duration>,
    /// A peer is lost after this silence.
    pub(crate) silence_max: Duration,
    /// The longest recent wait for the disk.
    pub(crate) longest_sync: Duration,
    /// Says what else stretches the timeouts.
    pub(crate) slowness: Option<String>,
    pub(crate) free_disk_bytes: Option<u64>,
    pub(crate) snapshot_fails: bool,
    pub(crate) clock_ahead_ms: i64,
    pub(crate) certificate_seconds_left: Option<i64>,
}

impl Sample {
    /// Returns each trouble with a sentence that describes it.
    pub(super) fn troubles(&self) -> SmallMap<Trouble, String> {
        let mut troubles = SmallMap::new();
        let mut add = |trouble, text: &str| drop(troubles.insert(trouble, text.to_owned()));
        match self.health {
            Health::NoLeader if self.is_member => {
                add(
                    Trouble::NoLeader,
                    "this node has no leader: check that it can reach a majority of the voters",
                );
            }
            Health::NoLeader if !self.absent_members.is_empty() => {
                let absent: Vec<String> = self
                    .absent_members
                    .iter()
                    .map(|(node, address)| format!("node {node} at {address}"))
                    .collect();
                let text = format!(
                    "this node is not a member yet: a new cluster needs all its initial members, and no answer comes from {}",
                    absent.join(" and ")
                );
                add(Trouble::NoLeader, &text);
            }
            Health::NoLeader => add(
                Trouble::NoLeader,
                "this node is not a member yet: it waits until the cluster forms or adds it",
            ),
            Health::CatchingUp => add(
                Trouble::CatchingUp,
                self.delay.map_or("this node has not applied the latest commands yet", Delay::text),
            ),
            Health::Ready | Health::Stopped => {}
        }
        for (peer, _) in self.silences.iter().filter(|(_, silence)| **silence > self.silence_max) {
            add(Trouble::LostPeer(*peer), &format!("lost contact with node {peer}"));
        }
        if self.longest_sync >= SYNC_MAX {
            let ms = self.longest_sync.as_millis();
            add(Trouble::SlowDisk, &format!("the disk is slow: a write has waited for {ms} ms"));
        } else if let Some(slowness) = &self.slowness {
            add(Trouble::SlowWorld, slowness);
        }
        if let Some(free @ ..FREE_DISK_BYTES_MIN) = self.free_disk_bytes {
            let mib = free >> 20;
            add(
                Trouble::FullDisk,
                &format!(
                    "the disk is almost full: {mib} MiB are free; a cluster without room refuses commands"
                ),
            );
        }
        if self.snapshot_fails {
            add(Trouble::NoSnapshot, "this node cannot take snapshots, so its log grows");
        }
        if self.clock_ahead_ms.unsigned_abs() > CLOCK_DIFFERENCE_MS_MAX {
            let (direction, remedy) = match self.clock_ahead_ms > 0 {
                true => ("ahead of", ". If they are right, run `lovebird correct-time`"),
                false => ("behind", ""),
            };
            let difference = format!("{:.1} s {direction}", self.clock_ahead_ms.unsigned_abs() as f64 / 1e3);
            add(
                Trouble::WrongClock,
                &format!(
                    "the clock of this node is {difference} log time: check the clocks of all nodes{remedy}"
                ),
            );
        }
        if let Some(left @ ..CERTIFICATE_SECONDS_MIN) = self.certificate_seconds_left {
            let state = match left {
                ..0 => "has expired".to_owned(),
                _ => format!("expires within {} h", left / 3600 + 1),
            };
            add(
                Trouble::CertificateEnds,
                &format!(
                    "the certificate of this node {state}: renew it. This also counts each CA that the node trusts"
                ),
            );
        }
        troubles
    }
}
