//! The commands that the incident `poison` makes fail, as the replicas meet them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, Weak};

use lovebird::NodeId;
use lovebird::shards::GroupId;

use crate::cluster::Cluster;
use crate::lock;

/// How one command fails.
#[derive(Clone, Debug)]
pub(super) struct Poison {
    pub(super) group: GroupId,
    pub(super) passes_on: Vec<NodeId>,
    /// Whether those nodes can apply it only until their next restart.
    pub(super) passes_once: bool,
    /// If this is set, the command aborts the node's process instead of panicking.
    pub(super) aborts: Option<Weak<Cluster>>,
    /// The nodes that have applied it, each with the number of the node's start in which it first did.
    pub(super) passed: BTreeMap<NodeId, u64>,
    pub(super) index: Option<u64>,
}

/// The poisoned commands, by their numbers. Removing one stands for a corrected build.
#[derive(Default)]
pub(crate) struct Poisons {
    pub(super) active: Mutex<BTreeMap<u64, Poison>>,
    /// The node and the log index of each failure.
    failures: Mutex<BTreeSet<(NodeId, u64)>>,
    /// The node and the number of each command that has passed there.
    passes: Mutex<BTreeSet<(NodeId, u64)>>,
    /// The commands that an operator has tried to skip with `skip_accepting_risk`.
    pub(super) risked: Mutex<BTreeSet<u64>>,
}

impl Poisons {
    /// A replica applies a poisoned command. Returns whether that must fail.
    pub(crate) fn fails(&self, node: NodeId, run: u64, number: u64, index: u64) -> bool {
        let mut poisons = lock(&self.active);
        let pass = || {
            lock(&self.passes).insert((node, number));
            false
        };
        let Some(poison) = poisons.get_mut(&number) else { return pass() };
        poison.index = Some(index);
        if poison.passes_on.contains(&node)
            && (*poison.passed.entry(node).or_insert(run) == run || !poison.passes_once)
        {
            return pass();
        }
        poison.aborts.iter().filter_map(Weak::upgrade).for_each(|cluster| cluster.abort_process(node));
        drop(poisons);
        lock(&self.failures).insert((node, index));
        true
    }

    pub(crate) fn has_failed(&self, node: NodeId, index: u64) -> bool {
        lock(&self.failures).contains(&(node, index))
    }

    /// Whether a node may have to give up its state, because it has applied one of the `risked` commands.
    pub(crate) fn may_be_undone_on(&self, node: NodeId) -> bool {
        lock(&self.risked).iter().any(|number| lock(&self.passes).contains(&(node, *number)))
    }

    pub(crate) fn is_any_active(&self) -> bool {
        !lock(&self.active).is_empty()
    }

    pub(crate) fn fix_all(&self) {
        lock(&self.active).clear();
    }
}
