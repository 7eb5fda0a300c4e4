//! Kills the node that runs a feed under writes, and measures the time until another node delivers.
//!
//! The rounds take turns among three groups with different leaders. So some kills also hit the leader of the feeds' registry.

use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use lovebird_benchmark::{Goal, Spread, duration};
use serde_json::json;

use super::control;
use super::writer::Writer;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::feeds::{JOURNAL, Journal};

const GAP_MAX: Duration = Duration::from_secs(3);

const GROUPS: u32 = 3;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut cluster = control::start(dir, GROUPS, &[JOURNAL]).await?;
    let mut writers = try_join_all((0..GROUPS).map(|group| Writer::connect(&cluster, group))).await?;
    let (mut gaps_s, mut dead) = (Vec::new(), None);
    for group in (0..GROUPS).cycle().take(scale.kills) {
        if let Some(node) = dead {
            cluster.start_node(node)?;
            cluster.settle().await?;
        }
        let (writer, journal) = (&mut writers[group as usize], Journal::new(dir, JOURNAL, group));
        let before = writer.written.records;
        let kill = async {
            tokio::time::sleep(scale.feeds.rest).await;
            dead = control::delivery(&journal, |last| last.tally.records > before).await?.node;
            let killed = SystemTime::now();
            cluster.kill(dead.ok_or("no node has delivered")?)?;
            let next = control::delivery(&journal, |last| last.node != dead).await?;
            Ok(next.at.duration_since(killed).unwrap_or_default())
        };
        // The writes of the whole gap must fit into the client's queue.
        let (gap, _) = writer.pace(scale.feeds.writes_per_second / 10.0, kill).await?;
        control::delivered(&journal, writer.written).await?;
        gaps_s.push(gap.as_secs_f64());
    }
    let Spread { median, max, .. } = Spread::of(&gaps_s);
    let [median, max] = [median, max].map(Duration::from_secs_f64);
    let goal = Goal {
        figure: format!("a feed's node is killed, {} times", scale.kills),
        goal: format!("delivery continues within {}", duration(GAP_MAX)),
        measured: format!("{}, at most {}", duration(median), duration(max)),
        met: max <= GAP_MAX,
    };
    Ok(Part { name: "kill", tables: Vec::new(), goals: vec![goal], figures: json!({ "gaps_s": gaps_s }) })
}
