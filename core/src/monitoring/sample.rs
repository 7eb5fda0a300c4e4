//! Finds the troubles in a sample of a node, and describes them in plain words.

use std::time::Duration;

use super::troubles::Trouble;
use crate::collections::SmallMap;
use crate::format::drain::{DRAINED, RETIRED, Stage};
use crate::format::identity::NodeId;

/// A disk is slow if a write needs this long to become durable.
const SYNC_MAX: Duration = Duration::from_millis(200);

/// A disk hangs if a write of any group has waited for this long.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(10);

/// A wall clock is wrong if it differs from log time by more than this. Log time itself loses a little at each election under load.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 5000;

/// The node warns this long before its certificate expires.
const CERTIFICATE_SECONDS_MIN: i64 = 7 * 24 * 3600;

/// A sentence names at most this many groups.
const GROUPS_NAMED_MAX: usize = 4;

/// The facts about a node that may show a trouble. The default is a node without any.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) stage: Stage,
    pub(crate) lacks_leader: bool,
    pub(crate) is_behind: bool,
    /// Whether the last message from a leader has been on its way for long.
    pub(crate) hears_late: bool,
    pub(crate) is_replacing_disk: bool,
    pub(crate) waits_for_groups: bool,
    /// The labels of the groups that have no leader, apart from the first group.
    pub(crate) leaderless_groups: Vec<String>,
    /// Whether the node is not yet a member of a formed cluster.
    pub(crate) is_outsider: bool,
    /// The initial members for which a new cluster waits, with their addresses.
    pub(crate) absent_members: Vec<(NodeId, String)>,
    /// Time since each peer's last answer. Empty unless this node leads.
    pub(crate) silences: SmallMap<NodeId, Duration>,
    /// A peer is lost after this silence.
    pub(crate) silence_max: Duration,
    /// For each peer whose last probe failed with `TransportError::Denied`, as with a refused certificate: the text of that error.
    /// A later probe whose connection breaks leaves the entry as it is.
    pub(crate) denials: SmallMap<NodeId, String>,
    /// The longest recent wait for the disk.
    pub(crate) longest_sync: Duration,
    /// The age of the oldest write that is not durable yet.
    pub(crate) write_wait: Duration,
    /// A warning about the slow disk, processor or link that makes this node lengthen its timeouts.
    pub(crate) slowness: Option<String>,
    /// Set if disk space is short: `LowRoom` or `FullDisk`, and the sentence that describes it.
    pub(crate) room: Option<(Trouble, String)>,
    pub(crate) snapshot_fails: bool,
    pub(crate) clock_ahead_ms: i64,
    pub(crate) certificate_seconds_left: Option<i64>,
}

impl Sample {
    /// Returns each trouble with a sentence that describes it.
    pub(super) fn troubles(&self) -> SmallMap<Trouble, String> {
        let mut troubles = SmallMap::new();
        let mut add = |trouble, text: &str| drop(troubles.insert(trouble, text.to_owned()));
        match self.stage {
            Stage::Open => {}
            Stage::Draining | Stage::Frozen => add(Trouble::Reshape, DRAINED),
            Stage::Retired => add(Trouble::Retired, RETIRED),
        }

        // Leadership and membership. Without a leader, the node cannot catch up in any way, so the rest would only distract.
        if self.lacks_leader {
            add(Trouble::NoLeader, &self.describe_missing_leader());
        } else {
            if self.is_replacing_disk {
                let text = "this node is not ready, because its new disk has not replaced the former one yet";
                add(Trouble::Replacement, text);
            }
            if self.waits_for_groups {
                let text =
                    "this node is not ready, because it waits for some of its groups: see `lovebird groups`";
                add(Trouble::WaitsForGroups, text);
            }
            if !self.leaderless_groups.is_empty() {
                add(Trouble::LeaderlessGroups, &self.describe_leaderless_groups());
            }
        }
        // On a narrow link, one large message can hold up all heartbeats. The node then seems to have no leader, although it is only behind.
        let text = "this node has not applied the latest commands yet";
        if self.hears_late && (self.is_behind || self.lacks_leader) {
            add(Trouble::Behind, &format!("{text}: the leader's messages arrive late, so check the link"));
        } else if self.is_behind {
            add(Trouble::Behind, text);
        }
        for (peer, _) in self.silences.iter().filter(|(_, silence)| **silence > self.silence_max) {
            add(Trouble::LostPeer(*peer), &format!("lost contact with node {peer}"));
        }
        for (peer, reason) in self.denials.iter() {
            add(
                Trouble::RefusedCertificate(*peer),
                &format!("this node cannot talk to node {peer}: {reason}"),
            );
        }

        // The disk.
        if self.write_wait >= WRITE_WAIT_MAX {
            add(Trouble::HangingDisk, "this node is not ready, because its disk does not finish a write");
        }
        if self.longest_sync >= SYNC_MAX {
            let ms = self.longest_sync.as_millis();
            add(Trouble::SlowDisk, &format!("the disk is slow: a write has waited for {ms} ms"));
        } else if let Some(slowness) = &self.slowness {
            add(Trouble::SlowWorld, slowness);
        }
        if let Some((trouble, text)) = &self.room {
            add(*trouble, text);
        }
        if self.snapshot_fails {
            add(Trouble::NoSnapshot, "this node cannot take snapshots, so its log grows");
        }

        // The clock, and the expiry of the certificate.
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

    /// The sentence for a trouble that this sample no longer shows. `None` if the node cannot tell whether the trouble lasts, or if
    /// another one has taken its place.
    pub(super) fn describe_end(&self, trouble: Trouble) -> Option<String> {
        let text = match trouble {
            Trouble::LostPeer(peer) => {
                return self
                    .silences
                    .contains_key(&peer)
                    .then(|| format!("regained contact with node {peer}"));
            }
            Trouble::RefusedCertificate(peer) => return Some(format!("node {peer} no longer denies access")),
            Trouble::NoLeader => "this node has a leader now",
            Trouble::Behind if !self.lacks_leader => "this node has caught up",
            Trouble::Replacement if !self.lacks_leader => "the new disk has replaced the former one",
            Trouble::WaitsForGroups if !self.lacks_leader => "the groups of this node have caught up",
            Trouble::LeaderlessGroups if !self.lacks_leader => "all groups of this node have a leader again",
            Trouble::Reshape if self.stage == Stage::Open => "the service takes commands again",
            Trouble::HangingDisk => "the disk finishes its writes again",
            Trouble::SlowDisk => "the disk is no longer slow",
            Trouble::SlowWorld if self.longest_sync < SYNC_MAX => "the cluster is no longer slow",
            Trouble::FullDisk => "the disk has room for commands again",
            Trouble::LowRoom if self.room.is_none() => "the disk has enough free space again",
            Trouble::NoSnapshot => "snapshots work again",
            Trouble::WrongClock => "the clock of this node agrees with log time again",
            Trouble::CertificateEnds => "this node has a new certificate",
            _ => return None,
        };
        Some(text.to_owned())
    }

    fn describe_missing_leader(&self) -> String {
        if !self.is_outsider {
            return "this node has no leader: check that it can reach a majority of the voters".to_owned();
        }
        if self.absent_members.is_empty() {
            return "this node is not a member yet: it waits until the cluster forms or adds it".to_owned();
        }
        let absent: Vec<String> =
            self.absent_members.iter().map(|(node, address)| format!("node {node} at {address}")).collect();
        format!(
            "this node is not a member yet: a new cluster needs all its initial members, and no answer comes from {}",
            absent.join(" and ")
        )
    }

    fn describe_leaderless_groups(&self) -> String {
        let count = self.leaderless_groups.len();
        let named = self.leaderless_groups[..count.min(GROUPS_NAMED_MAX)].join(", ");
        format!("groups on this node have no leader ({count} in all), such as {named}: see `lovebird groups`")
    }
}
