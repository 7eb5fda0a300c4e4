//! Kills the tool and all nodes under load, shortly before a restore point is due. Then restores the archive,
//! and looks for the oldest acknowledged write that is missing.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use lovebird::Client;
use lovebird_benchmark::{Goal, duration, grouped};

use super::VALUE_BYTES;
use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::{Put, Values};
use crate::system::Outcome;
use crate::systems::tool::Tool;
use crate::systems::{Lovebird, Settings};

const GOAL: Duration = Duration::from_secs(5);

/// The kill comes after this part of the shortest time between two restore points.
const KILL_AT: f64 = 0.95;

/// The log index and the time of each acknowledgement, the oldest first.
type Acknowledged = RefCell<Vec<(u64, Instant)>>;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let cluster = Lovebird::start(dir, Settings::default()).await?;
    let client = cluster.client().await?;
    let archive = dir.join("archive");
    let mut tool = Tool::follow(&archive, cluster.addresses(), scale.archive.every).await?;
    let acknowledged = Acknowledged::default();
    let writers = (0..scale.peak_callers as u32).map(|key| keep_writing(&client, key, &acknowledged));
    let longest_gap = tokio::select! {
        gap = until_a_point_is_due(&mut tool, scale.archive.cuts) => gap?,
        Err(error) = try_join_all(writers) => return Err(error),
    };
    let killed = Instant::now();
    drop(tool);
    drop(cluster);

    let restored = Tool::import(&archive, &dir.join("restored")).await?;
    let mut lost = acknowledged.take();
    lost.retain(|(index, _)| *index > restored);
    let window = lost.first().map_or(Duration::ZERO, |(_, time)| killed - *time);
    let goal = Goal {
        figure: "writes that an archive lacks if all nodes vanish".to_owned(),
        goal: format!("those of at most {}", duration(GOAL)),
        measured: format!(
            "those of {} ({} writes; points were up to {} apart)",
            duration(window),
            grouped(lost.len() as f64),
            duration(longest_gap)
        ),
        met: window.max(longest_gap) <= GOAL,
    };
    Ok(Part { tables: Vec::new(), goals: vec![goal] })
}

/// Watches some cuts first, and returns the longest time between two of them.
async fn until_a_point_is_due(tool: &mut Tool, cuts: usize) -> Outcome<Duration> {
    let mut gaps = Vec::new();
    for _ in 0..cuts {
        let begun = Instant::now();
        tool.next_cut().await?;
        gaps.push(begun.elapsed());
    }
    gaps.sort();
    tokio::time::sleep(gaps[0].mul_f64(KILL_AT)).await;
    Ok(gaps[cuts - 1])
}

async fn keep_writing(client: &Client<Values>, key: u32, acknowledged: &Acknowledged) -> Outcome<()> {
    let mut value = Value(0);
    loop {
        value.0 += 1;
        let index = client.propose(Put { key, value: value.bytes(key, VALUE_BYTES) }).await?.index;
        acknowledged.borrow_mut().push((index, Instant::now()));
    }
}
