//! Membership changes in a plan: new nodes, requests of operators, and members that lose their disks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::generate::{fault_duration, unsynced};
use super::{Fault, Plan, Target};
use crate::plan::Rng;

/// A request of an operator. If the request is not possible, the cluster refuses it. If the change is already done, the cluster does
/// nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Adds a node as a voter.
    AddVoter {
        /// The node.
        node: u64,
    },
    /// Adds a node as a permanent learner.
    AddLearner {
        /// The node.
        node: u64,
    },
    /// Changes a learner into a voter.
    Promote {
        /// The node.
        node: u64,
    },
    /// Removes a node. If fewer than three voters would remain, the request is skipped.
    Remove {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
    },
    /// Replaces one node by another. If fewer than three voters would remain, the request is skipped.
    Replace {
        /// The node that is removed.
        old: Target,
        /// The node that is added.
        node: u64,
    },
    /// Transfers the leadership to another node.
    HandOver {
        /// The next leader. If this value is `None`, the current leader chooses the next leader.
        to: Option<u64>,
    },
}

impl Request {
    /// The name of this kind of request.
    pub fn kind(self) -> &'static str {
        match self {
            Request::AddVoter { .. } => "add a voter",
            Request::AddLearner { .. } => "add a learner",
            Request::Promote { .. } => "promote",
            Request::Remove { target: Target::Leader } => "remove the leader",
            Request::Remove { .. } => "remove",
            Request::Replace { old: Target::Leader, .. } => "replace the leader",
            Request::Replace { .. } => "replace",
            Request::HandOver { .. } => "hand over",
        }
    }
}

impl Plan {
    /// Whether the members change in this plan. In a cluster with many groups, a damaged node gets a new disk at the end.
    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|step| {
            step.fault.is_change() || (self.groups.is_some() && step.fault.damaged_node().is_some())
        })
    }

    /// The ids of all nodes that ever exist in this plan.
    pub fn all_nodes(&self) -> BTreeSet<u64> {
        let joining = self.steps.iter().filter_map(|step| match step.fault {
            Fault::Join { node } => Some(node),
            _ => None,
        });
        (1..=self.nodes).chain(joining).collect()
    }

    /// Adds membership changes to the plan, and faults that happen during these changes. Removes all faults that damage disks. During these
    /// changes, the cluster may have few voters. If disks were damaged at this time, a majority of the voters could lose their data. Then
    /// the library's promises would not hold.
    pub(super) fn change_members(&mut self, rng: &mut Rng) {
        self.steps.retain(|step| !matches!(step.fault, Fault::FlipBit { .. } | Fault::Wipe { .. }));
        let new_nodes: Vec<u64> = (1..=2 + rng.below(2)).map(|position| self.nodes + position).collect();
        let all = self.nodes + new_nodes.len() as u64;
        let mut at = rng.between(200, 3000);
        while at < self.length_ms {
            let new_node = *rng.one_of(&new_nodes);
            let any = 1 + rng.below(all);
            let target = if rng.once_in(3) { Target::Leader } else { Target::Node(any) };
            match rng.below(12) {
                0..=3 => {
                    let standing = match rng.below(3) {
                        0 => Request::AddLearner { node: new_node },
                        _ => Request::AddVoter { node: new_node },
                    };
                    self.join(new_node, at, standing, rng);
                }
                4 => self.add_request(at, Request::Promote { node: new_node }, rng),
                5 | 6 => self.add_request(at, Request::Remove { target }, rng),
                7 | 8 => self.join(new_node, at, Request::Replace { old: target, node: new_node }, rng),
                9 | 10 => self.add_outage(at, Fault::ReplaceDisk { node: any }, any, fault_duration(rng)),
                _ => {
                    let to = rng.coin_flip().then_some(any);
                    self.add_request(at, Request::HandOver { to }, rng);
                }
            }
            if rng.once_in(3) {
                self.add_leader_fault(at + rng.between(1, 250), rng);
            }
            if rng.once_in(3) {
                self.add_new_node_fault(new_node, at + rng.between(1, 400), rng);
            }
            at += rng.between(200, 4000);
        }
    }

    /// Starts a new node. Then an operator asks the cluster to add this node.
    fn join(&mut self, node: u64, at: u64, request: Request, rng: &mut Rng) {
        self.push(at, Fault::Join { node });
        self.add_request(at + rng.between(1, 600), request, rng);
    }

    fn add_request(&mut self, at: u64, request: Request, rng: &mut Rng) {
        self.push(at, Fault::OperatorRequest { request, timeout_ms: rng.between(500, 6000) });
    }

    /// Adds a fault that affects a new node. The other faults affect only the initial nodes.
    fn add_new_node_fault(&mut self, node: u64, at: u64, rng: &mut Rng) {
        let target = Target::Node(node);
        match rng.below(4) {
            0 => self.add_outage(at, Fault::Kill { target }, node, fault_duration(rng)),
            1 => {
                let fault = Fault::PowerLoss { nodes: vec![node], unsynced: unsynced(rng) };
                self.add_outage(at, fault, node, fault_duration(rng));
            }
            2 => {
                let (other, until) = (1 + rng.below(self.nodes), at + fault_duration(rng));
                self.cut(node, other, at, until);
                self.cut(other, node, at, until);
            }
            _ => {
                let operation = 1 + rng.below(60);
                self.push(at, Fault::CrashInDisk { target, operation, unsynced: unsynced(rng) });
                self.push(at + 500 + fault_duration(rng), Fault::RestartAll);
            }
        }
    }
}
