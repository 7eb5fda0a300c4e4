//! The resident memory of a feed that delivers a small and a large backlog, each in a new cluster.
//!
//! A process that runs only the feed counts as a whole. A node counts with its growth during the delivery. The node may reuse memory that
//! the writes have freed, so its total is shown, too.

use std::path::Path;

use lovebird_benchmark::{Goal, mebibytes};
use serde::Serialize;
use serde_json::json;

use super::control;
use super::writer::Writer;
use crate::parts::Part;
use crate::process::Usage;
use crate::scale::Scale;
use crate::system::{Outcome, System};
use crate::systems::feeds::{JOURNAL, Journal, Tally, start_outside};

/// With values of this size, a batch reaches its limits of records and of bytes together.
const VALUE_BYTES: usize = 1_000;

const BYTES_MAX: u64 = 64 << 20;

/// Two results count as the same if they differ by a few batches.
const NOISE_BYTES: u64 = 8 << 20;

#[derive(Serialize)]
struct Peaks {
    backlog_bytes: u64,
    outside_bytes: u64,
    node_bytes: u64,
    node_growth_bytes: u64,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut all = Vec::new();
    for &bytes in &scale.feeds.backlogs_bytes {
        all.push(deliver_backlog(dir, bytes, scale).await?);
        std::fs::remove_dir_all(dir)?;
    }
    let backlogs: Vec<_> =
        all.iter().map(|peaks| format!("{} MB", peaks.backlog_bytes / 1_000_000)).collect();
    let list = |of: fn(&Peaks) -> u64| {
        all.iter().map(|peaks| mebibytes(of(peaks) as f64)).collect::<Vec<_>>().join(" and ")
    };
    let goal = |what: &str, of: fn(&Peaks) -> u64| Goal {
        figure: format!("{what}, backlog of {}", backlogs.join(" and ")),
        goal: format!(
            "the same within {}, and under {}",
            mebibytes(NOISE_BYTES as f64),
            mebibytes(BYTES_MAX as f64)
        ),
        measured: list(of),
        met: all.iter().all(|peaks| of(peaks) < BYTES_MAX.min(of(&all[0]) + NOISE_BYTES)),
    };
    let mut node = goal("growth of a feed's node", |peaks| peaks.node_growth_bytes);
    node.measured += &format!(" (to {})", list(|peaks| peaks.node_bytes));
    let goals = vec![goal("memory of a feed's own process", |peaks| peaks.outside_bytes), node];
    Ok(Part { name: "memory", tables: Vec::new(), goals, figures: json!(all) })
}

async fn deliver_backlog(dir: &Path, backlog_bytes: u64, scale: &Scale) -> Outcome<Peaks> {
    // The node's feed delivers first, while no other reader has used the node's memory. A paused feed holds the log for the other one.
    let feeds = [JOURNAL, "paused"];
    let cluster = control::start(dir, 1, &feeds).await?;
    control::pause(&cluster, &feeds, scale).await?;
    let mut writer = Writer::connect(&cluster, 0).await?;
    writer.append(backlog_bytes / VALUE_BYTES as u64, VALUE_BYTES, scale).await?;
    tokio::time::sleep(scale.feeds.rest).await;

    let (nodes, journal) = (cluster.processes(), Journal::new(dir, JOURNAL, 0));
    let before = resident_bytes(&nodes)?;
    control::resume(&cluster, JOURNAL).await?;
    let peaks = peak_bytes(&nodes, &journal, writer.written).await?;
    let node = journal.last()?.and_then(|last| last.node).ok_or("no node has delivered")? as usize - 1;

    let process = start_outside(&cluster, "outside")?;
    let outside_bytes =
        peak_bytes(&[process.id()], &Journal::new(dir, "outside", 0), writer.written).await?[0];
    let node_growth_bytes = peaks[node].saturating_sub(before[node]);
    Ok(Peaks { backlog_bytes, outside_bytes, node_bytes: peaks[node], node_growth_bytes })
}

fn resident_bytes(processes: &[u32]) -> Outcome<Vec<u64>> {
    processes.iter().map(|process| Ok(Usage::of(&[*process])?.resident_bytes)).collect()
}

/// Samples the memory of each process until all written records are delivered.
async fn peak_bytes(processes: &[u32], journal: &Journal, written: Tally) -> Outcome<Vec<u64>> {
    let mut peaks = vec![0; processes.len()];
    let last = control::until("the backlog is delivered", async || {
        peaks.iter_mut().zip(resident_bytes(processes)?).for_each(|(peak, now)| *peak = now.max(*peak));
        Ok(journal.last()?.filter(|last| last.tally.records >= written.records))
    });
    last.await?.tally.check(written)?;
    Ok(peaks)
}
