//! Membership changes in a plan: new nodes, requests of operators, and members that lose their disks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::generate::{pause, survives};
use super::{Fault, Plan, Who};
use crate::plan::Chance;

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
        who: Who,
    },
    /// Replaces one node by another. If fewer than three voters would remain, the request is skipped.
    Replace {
        /// The node that is removed.
        old: Who,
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
            Request::Remove { who: Who::Leader } => "remove the leader",
            Request::Remove { .. } => "remove",
            Request::Replace { old: Who::Leader, .. } => "replace the leader",
            Request::Replace { .. } => "replace",
            Request::HandOver { .. } => "hand over",
        }
    }
}

impl Plan {
    /// Whether the members change in this plan.
    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|step| step.fault.is_change())
    }

    /// The ids of all nodes that ever exist in this plan.
    pub fn everyone(&self) -> BTreeSet<u64> {
        let joining = self.steps.iter().filter_map(|step| match step.fault {
            Fault::Join { node } => Some(node),
            _ => None,
        });
        (1..=self.nodes).chain(joining).collect()
    }

    /// Adds membership changes to the plan, and faults that happen during these changes. Removes all faults that damage disks. During these
    /// changes, the cluster may have few voters. If disks were damaged at this time, a majority of the voters could lose their data. Then
    /// the library's promises would not hold.
    pub(super) fn change_members(&mut self, chance: &mut Chance) {
        self.steps.retain(|step| !matches!(step.fault, Fault::FlipBit { .. } | Fault::Wipe { .. }));
        let newcomers: Vec<u64> = (1..=2 + chance.below(2)).map(|place| self.nodes + place).collect();
        let all = self.nodes + newcomers.len() as u64;
        let mut at = chance.between(200, 3000);
        while at < self.length_ms {
            let newcomer = *chance.one_of(&newcomers);
            let any = 1 + chance.below(all);
            let who = if chance.once_in(3) { Who::Leader } else { Who::Node(any) };
            match chance.below(12) {
                0..=3 => {
                    let standing = match chance.below(3) {
                        0 => Request::AddLearner { node: newcomer },
                        _ => Request::AddVoter { node: newcomer },
                    };
                    self.join(newcomer, at, standing, chance);
                }
                4 => self.ask(at, Request::Promote { node: newcomer }, chance),
                5 | 6 => self.ask(at, Request::Remove { who }, chance),
                7 | 8 => self.join(newcomer, at, Request::Replace { old: who, node: newcomer }, chance),
                9 | 10 => self.down(at, Fault::Renew { node: any }, any, pause(chance)),
                _ => {
                    let to = chance.half().then_some(any);
                    self.ask(at, Request::HandOver { to }, chance);
                }
            }
            if chance.once_in(3) {
                self.against_the_leader(at + chance.between(1, 250), chance);
            }
            if chance.once_in(3) {
                self.strike(newcomer, at + chance.between(1, 400), chance);
            }
            at += chance.between(200, 4000);
        }
    }

    /// Starts a new node. Then an operator asks the cluster to add this node.
    fn join(&mut self, node: u64, at: u64, request: Request, chance: &mut Chance) {
        self.push(at, Fault::Join { node });
        self.ask(at + chance.between(1, 600), request, chance);
    }

    fn ask(&mut self, at: u64, request: Request, chance: &mut Chance) {
        self.push(at, Fault::Ask { request, patience_ms: chance.between(500, 6000) });
    }

    /// Adds a fault that affects a new node. The other faults affect only the initial nodes.
    fn strike(&mut self, node: u64, at: u64, chance: &mut Chance) {
        let who = Who::Node(node);
        match chance.below(4) {
            0 => self.down(at, Fault::Kill { who }, node, pause(chance)),
            1 => {
                let fault = Fault::PowerLoss { nodes: vec![node], survives: survives(chance) };
                self.down(at, fault, node, pause(chance));
            }
            2 => {
                let (other, until) = (1 + chance.below(self.nodes), at + pause(chance));
                self.cut(node, other, at, until);
                self.cut(other, node, at, until);
            }
            _ => {
                let operation = 1 + chance.below(60);
                self.push(at, Fault::CrashInDisk { who, operation, survives: survives(chance) });
                self.push(at + 500 + pause(chance), Fault::Revive);
            }
        }
    }
}
