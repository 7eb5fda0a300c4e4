//! Makes the links between one node and all others long or narrow. Clients reach that node as before.

use std::time::Duration;

use lovebird::NodeId;

use crate::mixed::scene::Scene;
use crate::plan::Rng;

/// The shortest delay of a message to or from a far node, and the longest.
const DELAY_MS_MIN: u64 = 150;
const DELAY_MS_MAX: u64 = 400;

/// Too little for the log of a busy group.
const CONGESTED_BYTES_PER_SECOND: u32 = 4000;

#[derive(Clone, Copy)]
pub(super) enum Trouble {
    Far,
    Congested,
}

pub(super) fn begin(scene: &Scene, node: NodeId, trouble: Trouble, rng: &mut Rng) {
    let links = scene.cluster.links();
    match trouble {
        Trouble::Far => {
            let delay = Duration::from_millis(rng.between(DELAY_MS_MIN, DELAY_MS_MAX));
            scene.checker.record("far members", format_args!("node {node} is {delay:?} away"));
            for (from, to) in links_of(scene, node) {
                links.set_slow(from, to, delay);
            }
        }
        Trouble::Congested => {
            scene.checker.record("congested members", format_args!("node {node}"));
            for (from, to) in links_of(scene, node) {
                links.set_rate(from, to, CONGESTED_BYTES_PER_SECOND);
            }
        }
    }
}

pub(super) fn end(scene: &Scene, node: NodeId) {
    for (from, to) in links_of(scene, node) {
        scene.cluster.links().set_slow(from, to, Duration::ZERO);
        scene.cluster.links().widen(from, to);
    }
}

fn links_of(scene: &Scene, node: NodeId) -> Vec<(NodeId, NodeId)> {
    let others = scene.cluster.ids().into_iter().filter(|other| *other != node);
    others.flat_map(|other| [(node, other), (other, node)]).collect()
}
