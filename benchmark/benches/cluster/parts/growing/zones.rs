//! Six nodes in three zones lose one node, and then a whole zone. Each zone has its turn.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use lovebird::NodeId;
use lovebird_benchmark::{Goal, Spread, duration, times};
use serde_json::json;

use crate::load::Value;
use crate::parts::Part;
use crate::parts::groups::{check, write_all};
use crate::scale::Scale;
use crate::system::{Outcome, System, Target};
use crate::systems::{GroupCluster, GroupHandle};

/// The pause after the loss of a zone, as a multiple of that after the loss of a node.
const PAUSE_GOAL: f64 = 2.0;

const ZONES: [[NodeId; 2]; 3] = [[1, 2], [3, 4], [5, 6]];

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let groups = scale.growing.groups;
    let mut cluster = GroupCluster::start_in_zones(dir, groups, &ZONES).await?;
    let client = cluster.connect(Target::Leader).await?;
    let (mut of_nodes, mut of_zones) = (Vec::new(), Vec::new());
    for (round, zone) in (0..).zip(ZONES.iter().take(scale.rounds)) {
        of_nodes.push(pause(&mut cluster, &client, &zone[..1], 4 * round).await?);
        of_zones.push(pause(&mut cluster, &client, zone, 4 * round + 2).await?);
    }
    let (node, zone) = (Spread::of(&of_nodes), Spread::of(&of_zones));
    let shown = |seconds| duration(Duration::from_secs_f64(seconds));
    let goal = Goal {
        figure: format!("one of three zones killed, until all of {groups} groups take writes"),
        goal: format!("at most {} the time after one node's death", times(PAUSE_GOAL)),
        measured: format!(
            "{} for the worst zone: {}, against a median of {}",
            times(zone.max / node.median),
            shown(zone.max),
            shown(node.median)
        ),
        met: zone.max <= PAUSE_GOAL * node.median,
    };
    let figures = json!({ "node_s": of_nodes, "zone_s": of_zones });
    Ok(Part { name: "zones", tables: Vec::new(), goals: vec![goal], figures })
}

/// Kills the victims, and returns the seconds until each group has acknowledged a write. Then starts them again.
async fn pause(
    cluster: &mut GroupCluster,
    client: &GroupHandle,
    victims: &[NodeId],
    first: u64,
) -> Outcome<f64> {
    write_all(client, Value(first)).await?;
    let killed = Instant::now();
    victims.iter().try_for_each(|id| cluster.kill(*id))?;
    write_all(client, Value(first + 1)).await?;
    let seconds = killed.elapsed().as_secs_f64();

    victims.iter().try_for_each(|id| cluster.start_node(*id))?;
    cluster.settle().await?;
    try_join_all((0..client.0.count()).map(|number| check(client, number, Value(first + 1)))).await?;
    Ok(seconds)
}
