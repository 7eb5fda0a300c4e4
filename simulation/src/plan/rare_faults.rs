//! Rare faults, for example restarts within a process, panics in the service's code, upgrades, restored backups and wrong clocks.

use super::generate::{CLIENTS, Class, FIRST_CLIENT};
use super::{BadRequest, Client, Fault, Op, OpKind, Plan, ReadKind, Target};
use crate::plan::Rng;

/// Maximum duration of an `OlderCopy` fault. This time includes the preparation, and the time within which the node must detect the old
/// copy.
const OLDER_COPY_MS: u64 = 9000;

/// `RESTARTED_VOTERS`: number of restarts in one `RestartedVoters` fault. `RESTARTED_VOTERS_MS`: maximum duration of the whole fault.
const RESTARTED_VOTERS: u32 = 5;
const RESTARTED_VOTERS_MS: u64 = 8500;

impl Plan {
    /// Adds one fault of a rare class.
    pub(super) fn add_rare_fault(&mut self, class: Class, node: u64, at: u64, rng: &mut Rng) {
        let target = if rng.coin_flip() { Target::Leader } else { Target::Node(node) };
        match class {
            Class::RestartInProcess => {
                if rng.coin_flip() {
                    self.push(at, Fault::Busy { target, for_ms: rng.between(1, 2500) });
                }
                self.push(at + rng.below(20), Fault::RestartInProcess { target });
            }
            Class::UserCode if rng.coin_flip() => {
                self.push(at, Fault::SnapshotsPanic { node, times: 1 + rng.below(3) as u32 });
            }
            Class::UserCode => self.push(at, Fault::Busy { target, for_ms: rng.between(1, 1500) }),
            Class::WrongClocks => {
                let hour = 3_600_000;
                let ahead_ms = rng.below(24 * hour) as i64 - 12 * hour as i64;
                self.push(at, Fault::ClockJump { node: self.wrong_clock_node(), ahead_ms });
            }
            Class::AbsurdTerm => {
                let term = *rng.one_of(&[1 << 63, u64::MAX - 1, u64::MAX]);
                self.push(at, Fault::AbsurdTerm { node, term });
            }
            other => unreachable!("{other:?} is not a rare fault"),
        }
    }

    /// Plans an upgrade of the service. All nodes begin with the older build. Then the nodes change their build one after the other. Most
    /// of them get the newer build, but some get the older build. In half of these plans, an operator holds the version.
    pub(super) fn change_builds(&mut self, rng: &mut Rng) {
        let mut at = rng.between(500, 5000);
        let first = at;
        for step in 0..3 * self.nodes {
            let node = 1 + step % self.nodes;
            // Each node has several turns. So if a node still has the older build, it can get the newer build later.
            self.push(at, Fault::Deploy { node, newer: !rng.once_in(4) });
            at += rng.between(50, 2500);
            if at >= self.length_ms {
                break;
            }
        }
        if rng.coin_flip() {
            self.hold_version(first, at.min(self.length_ms), rng);
        }
    }

    /// Adds a hold to an upgrade that lasts from `first` to `last`. The hold usually comes in time, but may race with the switch. Later,
    /// the operator may allow one more version, and usually releases the hold.
    fn hold_version(&mut self, first: u64, last: u64, rng: &mut Rng) {
        let held = rng.below(first + 2000);
        self.push(held, Fault::Hold { ahead: 0 });
        let released = held.max((first + last) / 2) + 1 + rng.below(last - first);
        if rng.once_in(3) {
            self.push(rng.between((held + released) / 2, released), Fault::Hold { ahead: 1 });
        }
        if !rng.once_in(4) {
            self.push(released, Fault::Release);
        }
    }

    /// Restores an old backup of one node's disk.
    pub(super) fn restore_older_copy(&mut self, rng: &mut Rng) {
        let at = rng.between(2000, self.length_ms - 1000);
        let node = self.minority_node(rng.any());
        // If the plan also changed the members, a majority of the voters could lose their data. Then the library's promises would not hold.
        let Some(node) = node.filter(|_| !self.has_changes()) else { return };
        self.push_exclusive(at, Fault::OlderCopy { node }, OLDER_COPY_MS);
    }

    /// Restarts voters during their leader's lease. Leases need clocks that run at the same rate. So if clocks drift, this function does
    /// nothing. It also does nothing if the plan does not begin with three nodes.
    pub(super) fn restart_voters(&mut self, rng: &mut Rng) {
        if self.nodes != 3 || self.has_drift() {
            return;
        }
        self.clients.extend(self.lease_readers(rng));
        let at = rng.between(1000, self.length_ms - 1000);
        self.push_exclusive(at, Fault::RestartedVoters { times: RESTARTED_VOTERS }, RESTARTED_VOTERS_MS);
    }

    /// Adds a fault that must happen alone. So all other faults during this time are removed.
    fn push_exclusive(&mut self, at: u64, fault: Fault, duration_ms: u64) {
        self.steps.retain(|step| !(at..at + duration_ms).contains(&step.at_ms));
        self.push(at, fault);
        self.length_ms = self.length_ms.max(at + duration_ms);
    }

    /// Creates one client for each node. These clients constantly write, and read by lease. A restarted voter could forget the leader's
    /// lease. Then another node could become leader and accept writes too early, and one of the reads would return an old state.
    fn lease_readers(&self, rng: &mut Rng) -> Vec<Client> {
        let mut frequent_ops = |kind| {
            let (mut ops, mut at_ms) = (Vec::new(), 0);
            while at_ms < self.length_ms {
                let pause_ms = rng.between(8, 30);
                at_ms += pause_ms + 3;
                ops.push(Op { pause_ms, seed: rng.any(), kind });
            }
            ops
        };
        let mut client = |node| {
            let callers = vec![frequent_ops(OpKind::Read(ReadKind::Lease)), frequent_ops(OpKind::Propose)];
            let address = FIRST_CLIENT + CLIENTS + node;
            Client {
                address,
                group: 0,
                from_ms: 0,
                timeout_ms: 1500,
                may_expire: false,
                only_node: Some(node),
                callers,
            }
        };
        (1..=self.nodes).map(&mut client).collect()
    }

    /// Creates a client that sends only requests that make the service fail.
    pub(super) fn bad_client(&self, rng: &mut Rng) -> Client {
        let (mut ops, mut at_ms) = (Vec::new(), 0);
        while at_ms < self.length_ms {
            let pause_ms = rng.between(20, 1000);
            at_ms += pause_ms + 3;
            let request = match rng.below(8) {
                0 | 1 => BadRequest::PanickingQuery,
                2 => BadRequest::PanickingRequest,
                3 => BadRequest::Unreadable,
                4 => BadRequest::LongAnswer { bytes: 1 << rng.below(22) },
                _ => BadRequest::Newer,
            };
            ops.push(Op { pause_ms, seed: rng.any(), kind: OpKind::BadRequest(request) });
        }
        let address = FIRST_CLIENT + CLIENTS;
        Client {
            address,
            group: 0,
            from_ms: 0,
            timeout_ms: 1500,
            may_expire: false,
            only_node: None,
            callers: vec![ops],
        }
    }
}
