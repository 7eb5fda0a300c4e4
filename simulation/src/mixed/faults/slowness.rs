//! Slow syncs, long round trips, narrow links or little processor time.
//!
//! A starved process is paused most of the time, but its work takes no time. Only a [storm](super::storm) shows overload.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, select};
use lovebird::NodeId;
use lovebird_core::ports::runtime;

use super::Kind;
use crate::cluster::Cluster;
use crate::cluster::sync_latency::Latency;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Plan, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "slowness",
    weight: 1,
    fits: Plan::has_all_incidents,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

#[derive(Clone, Copy, Debug)]
pub(super) enum Slowness {
    /// On the first `nodes` nodes.
    Syncs {
        latency: Latency,
        nodes: usize,
    },
    RoundTrips(Duration),
    BytesPerSecond(u32),
    /// Each process runs for a tenth of each period.
    Starved {
        period: Duration,
    },
}

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let slowness = Slowness::draw(&mut rng);
    select(pin!(slowness.last(scene)), pin!(pause(&mut rng, 6000))).await;
    end(scene);
    Ok(())
}

impl Slowness {
    pub(super) fn draw(rng: &mut Rng) -> Slowness {
        let time = Duration::from_millis(*rng.one_of(&[150, 300, 600, 1000, 2000]));
        match rng.below(6) {
            0..=2 => {
                let jitter = time / *rng.one_of(&[1, 100]);
                Slowness::Syncs {
                    latency: Latency { base: time - jitter, jitter },
                    nodes: *rng.one_of(&[1, 2, 3, 3]),
                }
            }
            3 => Slowness::RoundTrips(time),
            4 => Slowness::BytesPerSecond(*rng.one_of(&[4_000, 32_000])),
            _ => Slowness::Starved { period: time / 2 },
        }
    }

    pub(super) async fn last(self, scene: &Scene) {
        let cluster = &scene.cluster;
        let ids = cluster.ids();
        scene.begin(&KIND, &ids, format_args!("{self:?}"));
        let pairs = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
        match self {
            Slowness::Syncs { latency, nodes } => {
                ids.iter().take(nodes).for_each(|id| cluster.machine(*id).syncs.set(latency))
            }
            Slowness::RoundTrips(time) => {
                pairs.for_each(|(from, to)| cluster.links().set_slow(from, to, time / 2))
            }
            Slowness::BytesPerSecond(rate) => {
                pairs.for_each(|(from, to)| cluster.links().set_rate(from, to, rate))
            }
            Slowness::Starved { period } => {
                drop(join_all(ids.iter().map(|id| starve(cluster, *id, period))).await)
            }
        }
        std::future::pending().await
    }
}

async fn starve(cluster: &Cluster, node: NodeId, period: Duration) {
    loop {
        let paused = period * (80 + runtime::random_u64() as u32 % 20) / 100;
        cluster.pause(node, paused.as_millis() as u64);
        runtime::sleep(paused + period / 10).await;
    }
}

pub(super) fn end(scene: &Scene) {
    scene.checker.note("the world is fast again");
    scene.cluster.links().heal_all();
    scene.cluster.ids().into_iter().for_each(|id| scene.cluster.machine(id).syncs.set(Latency::default()));
}
