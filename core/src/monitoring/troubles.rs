//! The kinds of trouble that a node can have, and what follows from each.
//!
//! Health, readiness, the metric `lovebird_trouble` and the hints in a request's error are all functions of one list, [`Troubles`]. To
//! report a new kind of trouble, add a variant, and fill in its row in each function here.

use std::time::Duration;

use crate::collections::SharedSort;
use crate::format::identity::NodeId;
use crate::ports::transport::Health;

/// A problem that lasts for a while. A cause comes before its symptoms, so that people read it first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    /// The replica has stopped, or the audit has suspended it.
    Stopped,
    /// A reshape has replaced the cluster.
    Retired,
    /// A reshape has stopped the service.
    Reshape,
    /// The replica waits before the record with this log index.
    FailedRecord(u64),
    Damaged,
    /// A majority has outvoted a replica of any group.
    Diverged,
    HangingDisk,
    /// The disk has no room for commands.
    FullDisk,
    /// The disk will soon have no room for commands.
    LowRoom,
    /// The disk has no room for the snapshot that the replica needs from its leader.
    NoRoomForSnapshot,
    /// The disk has no room for the copies that a backup or a repair makes of a store.
    NoRoomForCopies,
    SlowDisk,
    /// This node and the given one do not accept each other.
    RefusedCertificate(NodeId),
    NoLeader,
    /// The node's new disk does not vote yet.
    Replacement,
    /// The node's further groups have not caught up since its start.
    WaitsForGroups,
    Behind,
    /// Further groups on this node have no leader.
    LeaderlessGroups,
    LostPeer(NodeId),
    SlowWorld,
    NoSnapshot,
    WrongClock,
    CertificateEnds,
    /// The memory for idempotency keys is nearly full.
    KeyMemory,
    /// The service has set timers aside.
    FailedTimers,
    /// The cluster is a restored one that nobody has declared the real one.
    Trial,
    /// It matters to operators, but nothing else follows from it.
    Other,
}

impl Trouble {
    /// One trouble of each kind.
    pub(crate) const KINDS: [Trouble; 26] = [
        Trouble::Stopped,
        Trouble::Retired,
        Trouble::Reshape,
        Trouble::FailedRecord(0),
        Trouble::Damaged,
        Trouble::Diverged,
        Trouble::HangingDisk,
        Trouble::FullDisk,
        Trouble::LowRoom,
        Trouble::NoRoomForCopies,
        Trouble::SlowDisk,
        Trouble::RefusedCertificate(0),
        Trouble::NoLeader,
        Trouble::Replacement,
        Trouble::WaitsForGroups,
        Trouble::Behind,
        Trouble::LeaderlessGroups,
        Trouble::LostPeer(0),
        Trouble::SlowWorld,
        Trouble::NoSnapshot,
        Trouble::WrongClock,
        Trouble::CertificateEnds,
        Trouble::KeyMemory,
        Trouble::FailedTimers,
        Trouble::Trial,
        Trouble::Other,
    ];

    /// The name in the metrics and in `/ready`. Alerts rely on it.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Trouble::Stopped => "stopped",
            Trouble::Retired => "retired",
            Trouble::Reshape => "reshape",
            Trouble::FailedRecord(_) => "failed_record",
            Trouble::Damaged => "damaged",
            Trouble::Diverged => "diverged",
            Trouble::HangingDisk => "hanging_disk",
            Trouble::FullDisk => "full_disk",
            Trouble::LowRoom | Trouble::NoRoomForSnapshot => "low_room",
            Trouble::NoRoomForCopies => "no_room_for_copies",
            Trouble::SlowDisk => "slow_disk",
            Trouble::RefusedCertificate(_) => "refused_certificate",
            Trouble::NoLeader => "no_leader",
            Trouble::Replacement => "replacement",
            Trouble::WaitsForGroups => "waits_for_groups",
            Trouble::Behind => "behind",
            Trouble::LeaderlessGroups => "leaderless_groups",
            Trouble::LostPeer(_) => "lost_peer",
            Trouble::SlowWorld => "slow_cluster",
            Trouble::NoSnapshot => "no_snapshot",
            Trouble::WrongClock => "wrong_clock",
            Trouble::CertificateEnds => "certificate_expires",
            Trouble::KeyMemory => "key_memory",
            Trouble::FailedTimers => "failed_timers",
            Trouble::Trial => "trial",
            Trouble::Other => "other",
        }
    }

    /// The best health that a replica with this trouble can have.
    ///
    /// A load balancer drops the nodes that are not ready. So a trouble that all nodes can have while they still serve, such as a full
    /// disk or one group without a leader, must leave them ready. If it makes a node fall behind, `Behind` says so.
    fn health(self) -> Health {
        match self {
            Trouble::Stopped => Health::Stopped,
            Trouble::NoLeader => Health::NoLeader,
            Trouble::HangingDisk | Trouble::Replacement | Trouble::WaitsForGroups | Trouble::Behind => {
                Health::CatchingUp
            }
            _ => Health::Ready,
        }
    }

    /// Whether the monitor's finding holds for all groups of the node, and not only for the first one.
    pub(super) fn affects_all_groups(self) -> bool {
        matches!(
            self,
            Trouble::HangingDisk | Trouble::FullDisk | Trouble::SlowDisk | Trouble::RefusedCertificate(_)
        )
    }

    /// What a caller is told if its request times out. Unlike the sentences for operators, this names no files and no user data. `None` if
    /// the trouble delays no request, or if the node refuses requests with a reason of its own.
    pub(crate) fn hint(self) -> Option<String> {
        let text = match self {
            Trouble::FailedRecord(index) => {
                return Some(format!(
                    "the replica waits before record {index}, which cannot be applied: see `lovebird skip`"
                ));
            }
            Trouble::Damaged => "a file of this node is damaged",
            Trouble::HangingDisk => "this node's disk does not finish a write",
            Trouble::FullDisk => "this node's disk is full",
            Trouble::NoRoomForSnapshot => "this node's disk has no room for the leader's snapshot",
            Trouble::SlowDisk => "this node's disk is slow",
            Trouble::RefusedCertificate(_) => "a certificate is refused between this node and another",
            Trouble::NoLeader => "this replica has no leader",
            Trouble::Behind => "this replica is behind",
            _ => return None,
        };
        Some(text.to_owned())
    }

    /// Operators are told of a trouble only after it has lasted this long. So a normal start or election causes no warning.
    pub(super) fn begins_after(self) -> Duration {
        match self {
            Trouble::NoLeader
            | Trouble::Replacement
            | Trouble::WaitsForGroups
            | Trouble::Behind
            | Trouble::LeaderlessGroups
            | Trouble::RefusedCertificate(_)
            | Trouble::SlowWorld => Duration::from_secs(3),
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
}

/// The present troubles of a replica or of a node, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Troubles(Vec<Trouble>);

impl FromIterator<Trouble> for Troubles {
    fn from_iter<I: IntoIterator<Item = Trouble>>(troubles: I) -> Self {
        let mut troubles = Vec::from_iter(troubles);
        troubles.shared_sort_by_key(|trouble| *trouble);
        troubles.dedup();
        Troubles(troubles)
    }
}

impl Troubles {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Trouble> {
        self.0.iter().copied()
    }

    pub(crate) fn health(&self) -> Health {
        let is_implied = |health: &Health| self.iter().any(|trouble| trouble.health() == *health);
        [Health::Stopped, Health::NoLeader, Health::CatchingUp]
            .into_iter()
            .find(is_implied)
            .unwrap_or(Health::Ready)
    }

    /// Whether clients should be sent to this node. The nodes of a retired cluster are healthy, but refuse all requests.
    pub(crate) fn is_ready(&self) -> bool {
        self.health() == Health::Ready && !self.0.contains(&Trouble::Retired)
    }

    pub(crate) fn kinds(&self) -> Vec<&'static str> {
        let mut kinds = Vec::from_iter(self.iter().map(Trouble::kind));
        kinds.dedup();
        kinds
    }

    /// Adds the hints to the reason why a request has timed out.
    pub(crate) fn explain(&self, reason: &str) -> String {
        let mut parts = vec![reason.to_owned()];
        parts.extend(self.iter().filter_map(Trouble::hint));
        parts.dedup();
        parts.join("; ")
    }
}

/// Returns the present troubles of one replica. It serves the parts that lie below the instance, which knows them.
pub(crate) type LookUp = std::sync::Arc<dyn Fn() -> Troubles + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn troubles_under_which_all_nodes_can_still_serve_leave_them_ready() {
        let unready =
            Trouble::KINDS.into_iter().filter(|trouble| !Troubles::from_iter([*trouble]).is_ready());
        assert_eq!(
            Troubles::from_iter(unready).kinds(),
            ["stopped", "retired", "hanging_disk", "no_leader", "replacement", "waits_for_groups", "behind"]
        );
    }

    #[test]
    fn the_worst_trouble_decides_the_health() {
        let troubles = Troubles::from_iter([Trouble::HangingDisk, Trouble::NoLeader, Trouble::LowRoom]);
        assert_eq!(troubles.health(), Health::NoLeader);
    }

    #[test]
    fn an_error_names_each_cause_once_and_before_its_symptom() {
        let refused = [2, 3].map(Trouble::RefusedCertificate);
        let troubles = Troubles::from_iter([Trouble::NoLeader, Trouble::WrongClock, refused[0], refused[1]]);
        assert_eq!(
            troubles.explain("timed out"),
            "timed out; a certificate is refused between this node and another; this replica has no leader"
        );
    }
}
