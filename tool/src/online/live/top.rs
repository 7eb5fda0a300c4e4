//! `top`: the view of the cluster in the terminal.

use std::time::Duration;

use lovebird::operations::OperatorError;
use lovebird_core::ports::runtime::Instant;
use serde_json::json;

use super::view::{Lane, Observer, TASK, View};
use crate::failure::Failure;
use crate::online::Cluster;
use crate::output::{Answer, Output};
use crate::render::{self, or_dash};

const HEADING: [&str; 10] =
    ["node", "address", "state", "term", "applied", "lag", "sync", "log", "free", "queue"];

const EVENTS_SHOWN: usize = 8;

/// Width of a curve, in characters.
const CURVE_POINTS: usize = 48;

pub(crate) async fn top(cluster: &Cluster, output: &mut Output) -> Result<(), Failure> {
    let mut observer = Observer::start(cluster).await?;
    loop {
        output.screen(&answer(&observer.view))?;
        observer.next().await;
    }
}

pub(crate) async fn top_once(cluster: &Cluster) -> Result<Answer, Failure> {
    let mut observer = Observer::start(cluster).await?;
    let deadline = Instant::now() + cluster.timeout;
    loop {
        // A rate needs two rounds.
        observer.next().await;
        observer.check_access()?;
        let lanes = &observer.view.nodes;
        if lanes.iter().any(|lane| lane.figures.is_some()) {
            return Ok(answer(&observer.view));
        }
        if Instant::now() >= deadline {
            let reasons: Vec<String> = lanes.iter().flat_map(|lane| lane.troubles.clone()).collect();
            return Err(cluster.failure(TASK, OperatorError::Unavailable(reasons.join("; ")), "status"));
        }
    }
}

fn answer(view: &View) -> Answer {
    let rates: Vec<_> = view.history.iter().map(|point| point.commands_per_second).collect();
    let replies: Vec<_> = view.history.iter().map(|point| point.mean_reply_us).collect();
    let rows: Vec<_> = view.nodes.iter().map(row).collect();
    let mut lines = vec![
        format!("Cluster {:?} is {}. {}\n", view.cluster, view.state, view.summary),
        format!("commands/s {:>10}  {}", or_dash(rates.last().copied().flatten()), curve(&rates)),
        format!("latency    {:>10}  {}\n", millis(replies.last().copied().flatten()), curve(&replies)),
        render::table(&HEADING, &rows) + "\n",
    ];
    lines.extend(
        view.groups
            .iter()
            .map(|grid| format!("Role, term and applied describe group 0. {}\n", grid.overview.summary)),
    );
    for lane in &view.nodes {
        lines.extend(lane.troubles.iter().map(|trouble| format!("! node {}: {trouble}", or_dash(lane.node))));
    }
    for event in view.events.iter().take(EVENTS_SHOWN) {
        let age = render::duration(Duration::from_millis(view.time_ms.saturating_sub(event.time_ms)));
        let source =
            if event.nodes.is_empty() { String::new() } else { render::nodes(event.nodes.clone()) + ": " };
        lines.push(format!("{age:>7} ago  {source}{}", event.text));
    }
    // Texts from the network must not control the terminal.
    let text = lines.join("\n").replace(|c: char| c.is_control() && c != '\n', "?");
    let mut json = json!(view);
    json["history"] = json!([view.history.back()]);
    Answer { text, json }
}

fn row(lane: &Lane) -> Vec<String> {
    let mut row = vec![or_dash(lane.node), lane.address.clone(), lane.state.clone()];
    if let Some(figures) = &lane.figures {
        row.extend([figures.term, figures.applied, figures.lag].map(|number| number.to_string()));
        row.extend([millis(figures.sync_us), render::bytes(figures.log_bytes)]);
        row.extend([or_dash(figures.free_disk_bytes.map(render::bytes)), figures.queued.to_string()]);
    }
    row
}

fn millis(us: Option<u64>) -> String {
    or_dash(us.map(|us| format!("{:.1} ms", us as f64 / 1e3)))
}

fn curve(values: &[Option<u64>]) -> String {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let values = &values[values.len().saturating_sub(CURVE_POINTS)..];
    let highest = values.iter().flatten().fold(1, |a, b| a.max(*b));
    values
        .iter()
        .map(|value| value.map_or(' ', |value| BARS[render::percent(value, highest) as usize * 7 / 100]))
        .collect()
}
