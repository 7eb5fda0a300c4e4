//! Reads by reference, of an empty state and of a large one. Such a read under a lease uses neither the network nor the disk,
//! so the three nodes run in this process, in memory.

use std::time::{Duration, Instant};

use bytes::Bytes;
use lovebird::testing::Cluster;
use lovebird::{Options, Read, StateMachine};
use lovebird_benchmark::Spread;
use serde_json::json;

use super::goals::at_least;
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::Values;
use crate::system::Outcome;

const STATE_MIB: usize = 100;

/// The rates should be equal, within the noise.
const GOAL: f64 = 0.95;

pub(crate) async fn measure(scale: &Scale) -> Outcome<Part> {
    let mib = STATE_MIB.min(scale.ballast_mib);
    let clusters = [start(0).await, start(mib).await];
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..scale.rounds {
        for (cluster, rates) in clusters.iter().zip(&mut rates) {
            rates.push(rate(cluster, scale.slice).await?);
        }
    }
    let [empty, large] = rates.map(|rates| Spread::of(&rates).median);
    let figure = format!("reads by reference of {mib} MiB, with a lease, 1 caller");
    Ok(Part {
        name: "local_reads",
        tables: Vec::new(),
        goals: vec![at_least(&figure, "those of an empty state", GOAL, large, empty)],
        figures: json!({ "empty": empty, "large": large }),
    })
}

async fn start(mib: usize) -> Cluster<Values> {
    let blocks = Vec::from_iter((0..mib << 10).map(|number| Bytes::from(vec![number as u8; 1 << 10])));
    Cluster::start_with(3, Options::default(), move |_| Values::new(blocks.clone())).await
}

async fn rate(cluster: &Cluster<Values>, time: Duration) -> Outcome<f64> {
    let leader = cluster.node(cluster.leader().await);
    let begun = Instant::now();
    let mut reads = 0_u32;
    while begun.elapsed() < time {
        leader.read(Read::Lease, |values, context| values.query(context, 0)).await?;
        reads += 1;
    }
    Ok(f64::from(reads) / begun.elapsed().as_secs_f64())
}
