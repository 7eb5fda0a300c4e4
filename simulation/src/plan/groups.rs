//! Plans with many groups on the same nodes and disks.

use serde::{Deserialize, Serialize};

use super::generate::{Class, fault_duration, unsynced};
use super::{Client, Fault, Plan, Request, Rng, Step, Subscriber, Target};

/// The id of the first group of the name. Group 0 is the node's first group, and group 1 is the directory.
pub const FIRST_NAMED_GROUP: u32 = 2;

/// The further groups of a cluster. They all have one name, and run the scenario's service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Groups {
    /// The number of groups.
    pub count: u32,
    /// The number of nodes that hold each group. `None` stands for all nodes.
    pub replicas: Option<u32>,
    /// Whether the cluster rebalances without an operator.
    pub rebalances: bool,
}

impl Groups {
    /// Whether each group has a majority without any one node.
    pub fn survive_a_loss(&self) -> bool {
        self.replicas.is_none_or(|replicas| replicas >= 3)
    }

    /// The ids of the groups.
    pub fn ids(&self) -> std::ops::Range<u32> {
        FIRST_NAMED_GROUP..FIRST_NAMED_GROUP + self.count
    }
}

impl Plan {
    /// Generates the plan of a seed for a cluster with many groups. Some groups are busy, some have long pauses, and one has no client.
    pub fn with_groups(seed: u64, scenario: &str) -> Plan {
        let mut rng = Rng::new(seed, 11);
        let nodes = *rng.one_of(&[3, 4, 4, 5]);
        let replicas = *rng.one_of(&[None, None, Some(1), Some(2), Some(3), Some(3), Some(3), Some(3)]);
        let groups = Groups { count: rng.between(3, 7) as u32, replicas, rebalances: rng.once_in(3) };
        // Restarted voters test only group 0.
        let omitted: &[Class] = match groups.survive_a_loss() && rng.coin_flip() {
            true => &[Class::RestartedVoters],
            false => &[Class::RestartedVoters, Class::Damage, Class::OlderCopy],
        };
        let mut plan = Plan { groups: Some(groups), ..Plan::generate(seed, scenario, Some(nodes), omitted) };
        let damaged = plan.damage_only_one_node();
        if rng.once_in(3) {
            let group = rng.between(1, groups.ids().end.into()) as u32;
            let loses_disk = damaged.is_none() && rng.coin_flip();
            plan.steps.insert(
                0,
                Step { at_ms: 0, fault: Fault::FounderFails { group, after_ms: rng.below(12), loses_disk } },
            );
            plan.push(1000 + fault_duration(&mut rng), Fault::RestartAll);
        }
        plan.spread_clients(groups, &mut rng);
        plan.spread_leader_faults(groups, &mut rng);
        if nodes > 3 && damaged.is_none() && !rng.once_in(3) {
            plan.move_groups_away_and_back(&mut rng);
        }
        if rng.coin_flip() {
            plan.arrange(groups, &mut rng);
        }
        plan.steps.sort_by_key(|step| step.at_ms);
        plan
    }

    /// Two damaged nodes could be the majority of a group. Returns the one that is left.
    pub(super) fn damage_only_one_node(&mut self) -> Option<u64> {
        let damaged = self.steps.iter().find_map(|step| step.fault.damaged_node());
        self.steps.retain(|step| step.fault.damaged_node().is_none_or(|node| Some(node) == damaged));
        damaged
    }

    /// The first client and the subscriber that knows only one node stay in group 0.
    pub(super) fn spread_clients(&mut self, groups: Groups, rng: &mut Rng) {
        let mut used_group = || FIRST_NAMED_GROUP + rng.below(u64::from(groups.count) - 1) as u32;
        self.clients.iter_mut().skip(1).for_each(|client| client.group = used_group());
        self.subscribers[0].group = self.clients[1].group;
        let (address, group) = (self.subscribers[1].address + 1, used_group());
        self.subscribers.push(Subscriber { address, group, only_node: None, seed: rng.any() });
        self.clients[0].callers.truncate(1);
        for client in self.clients.iter_mut().skip(2) {
            add_quiet_periods(client, self.length_ms, rng);
        }
    }

    /// Directs most faults of "the leader" at the leader of a further group or of the directory.
    pub(crate) fn spread_leader_faults(&mut self, groups: Groups, rng: &mut Rng) {
        for step in &mut self.steps {
            if let Fault::Kill { target }
            | Fault::CrashInDisk { target, .. }
            | Fault::Pause { target, .. }
            | Fault::Isolate { target, .. }
            | Fault::SyncFails { target, .. }
            | Fault::RestartInProcess { target }
            | Fault::Busy { target, .. } = &mut step.fault
                && *target == Target::Leader
            {
                *target = Target::LeaderOf(rng.below(groups.ids().end.into()) as u32);
            }
        }
    }

    /// An operator begins to remove a node, but often gives up before the end. The node's groups still move away, and it erases them. Later
    /// the operator adds the node again, and rebalances. So groups return to a disk that has held them before.
    fn move_groups_away_and_back(&mut self, rng: &mut Rng) {
        let (node, mut at) = (1 + rng.below(self.nodes), rng.between(500, 4000));
        while at < self.length_ms {
            let request = Request::Remove { target: Target::Node(node) };
            self.push(at, Fault::OperatorRequest { request, timeout_ms: *rng.one_of(&[30, 60, 100, 3000]) });
            if rng.once_in(3) {
                self.add_leader_fault(at + rng.between(1, 250), rng);
            }
            if rng.coin_flip() {
                self.push(
                    at,
                    Fault::CrashInErase { node, operation: 1 + rng.below(12), unsynced: unsynced(rng) },
                );
                self.push(at + 500 + fault_duration(rng), Fault::RestartAll);
            }
            at += rng.between(50, 2000);
            self.push(at, Fault::Join { node });
            self.push(
                at + 1,
                Fault::OperatorRequest { request: Request::AddVoter { node }, timeout_ms: 3000 },
            );
            at += rng.between(50, 1000);
            self.push(at, Fault::Rebalance { at_once: 1 + rng.below(4) as u32 });
            at += rng.between(50, 4000);
        }
    }

    /// An operator begins and ends rebalances, and chooses leaders.
    pub(crate) fn arrange(&mut self, groups: Groups, rng: &mut Rng) {
        let mut at = rng.below(4000);
        while at < self.length_ms {
            let group = FIRST_NAMED_GROUP + rng.below(groups.count.into()) as u32;
            let fault = match rng.coin_flip() {
                true => Fault::Rebalance { at_once: rng.below(4) as u32 },
                false => Fault::Lead { group, node: 1 + rng.below(self.nodes) },
            };
            self.push(at, fault);
            at += rng.between(50, 4000);
        }
    }
}

/// Makes all callers of a client pause at the same times, for so long that its group falls asleep.
fn add_quiet_periods(client: &mut Client, length_ms: u64, rng: &mut Rng) {
    let (mut periods, mut at) = (Vec::new(), rng.below(3000));
    while at < length_ms {
        let end = at + rng.between(300, 6000);
        periods.push(at..end);
        at = end + rng.between(50, 2000);
    }
    for ops in &mut client.callers {
        let (mut at, mut skipped) = (client.from_ms, 0);
        ops.retain_mut(|op| {
            at += op.pause_ms;
            if periods.iter().any(|period| period.contains(&at)) {
                skipped += op.pause_ms;
                return false;
            }
            op.pause_ms += std::mem::take(&mut skipped);
            true
        });
    }
}
