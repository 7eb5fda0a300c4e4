//! Gives a cluster its nodes back after a rescue, a restore or a revival.

use std::time::Duration;

use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Change, Standing};

use crate::cluster::address;
use crate::mixed::scene::{Broken, INTERVAL, Scene};
use crate::plan::Feature;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the only member of a new cluster, and the other nodes with empty directories.
pub(crate) fn grow_from(scene: &Scene, founder: Option<NodeId>) {
    scene.cast().poisons().fix_all();
    scene.newcomers.replace((1..=scene.plan.nodes).filter(|_| founder.is_some()).collect());
    scene.cluster.reopen_from(founder);
}

/// Adds each newcomer as a voter, unless it joins by itself.
pub(crate) async fn add_newcomers(scene: &Scene) -> Result<(), Broken> {
    loop {
        runtime::sleep(INTERVAL).await;
        let newcomers = scene.newcomers.borrow().clone();
        for node in newcomers {
            if scene.cluster.has_joined(node) {
                scene.newcomers.borrow_mut().remove(&node);
            } else if !scene.plan.has(Feature::AutoJoin) && scene.cluster.node(node).is_ok() {
                let add = Change::Add { node, address: address(node), standing: Standing::Voter };
                let added = runtime::timeout(TIMEOUT, scene.operator().change(add, None, |_| {})).await;
                scene.checker.note(format_args!("the operator adds node {node}: {added:?}"));
            }
        }
    }
}
