//! `feeds`: shows and changes the feeds.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::{join, join_all};
use lovebird::feeds::{FIRST, FeedOperator, FeedStatus, GroupProgress, Kind, Mode, Start};
use lovebird_core::ports::runtime;
use serde::Serialize;
use serde_json::json;

use super::Cluster;
use crate::args::{Beginning, FeedsCommand};
use crate::failure::Failure;
use crate::output::Answer;
use crate::render::{self, or_dash};

const HEADING: [&str; 9] = ["feed", "kind", "group", "node", "state", "cursor", "lag", "age", "held"];

/// A node waits up to two seconds for other nodes.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// `remove` looks so often whether a source has released its outside system.
const RELEASE_LOOKS: u32 = 50;
const RELEASE_INTERVAL: Duration = Duration::from_millis(200);

/// One feed in one group. A feed without groups has one row, too.
#[derive(Serialize)]
pub(super) struct Row {
    feed: String,
    kind: &'static str,
    /// `None` for the first state machine.
    source: Option<String>,
    group: Option<u32>,
    node: Option<u64>,
    /// `running`, `paused`, `failing`, `lost`, `removed` or `waiting`. A source can also be `removing`.
    state: &'static str,
    cursor: u64,
    lag_records: Option<u64>,
    lag_seconds: f64,
    held_bytes: u64,
    hold_bytes: u64,
    failing_record: Option<u64>,
    last_error: Option<String>,
    skipped: Vec<Skipped>,
}

#[derive(Serialize)]
struct Skipped {
    record: u64,
    time_ms: u128,
}

impl Row {
    fn new(feed: &FeedStatus, progress: Option<&GroupProgress>) -> Row {
        let group = progress.cloned().unwrap_or_default();
        let state = match feed.mode {
            Mode::Removed if feed.is_source() && progress.is_some() => "removing",
            Mode::Removed => "removed",
            _ if group.is_lost => "lost",
            Mode::Paused => "paused",
            _ if group.is_stopped || feed.error.is_some() => "failing",
            _ if feed.is_source() && group.node.is_some() => "running",
            _ if group.lag_records.is_none() => "waiting",
            _ => "running",
        };
        let kind = match feed.kind {
            _ if feed.is_source() => "source",
            Kind::ExactlyOnce => "exactly-once",
            Kind::AtLeastOnce => "at-least-once",
            Kind::Link(_) => "link",
            _ => "view",
        };
        let skipped = group.skipped.iter().map(|(record, time)| Skipped {
            record: *record,
            time_ms: time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis(),
        });
        Row {
            feed: feed.name.clone(),
            kind,
            source: Some(feed.source.clone()).filter(|source| source != FIRST),
            group: progress.filter(|_| !feed.is_source()).map(|progress| progress.group),
            node: group.node,
            state,
            cursor: group.cursor,
            lag_records: group.lag_records,
            lag_seconds: group.lag.as_secs_f64(),
            held_bytes: group.held_bytes,
            hold_bytes: feed.hold_bytes,
            failing_record: group.failing_record,
            last_error: feed.error.clone().or(group.last_error),
            skipped: skipped.collect(),
        }
    }

    fn hold_for_trial(&mut self) {
        if self.state == "running" && !matches!(self.kind, "link" | "view") {
            self.state = "waiting";
        }
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.state, "failing" | "lost")
    }

    fn cells(&self) -> Vec<String> {
        let group = self
            .group
            .map(|group| self.source.as_ref().map_or(group.to_string(), |name| format!("{name}/{group}")));
        vec![
            self.feed.clone(),
            self.kind.to_owned(),
            or_dash(group),
            or_dash(self.node),
            self.state.to_owned(),
            self.cursor.to_string(),
            or_dash(self.lag_records),
            render::duration(Duration::from_secs_f64(self.lag_seconds)),
            render::bytes(self.held_bytes),
        ]
    }

    fn notes(&self, cluster: &Cluster) -> Vec<String> {
        if self.kind == "source" {
            let mark = if matches!(self.state, "running" | "paused") { "Earlier:" } else { "!" };
            return self.last_error.iter().map(|error| format!("{mark} {}: {error}", self.feed)).collect();
        }
        let (feed, group) = (&self.feed, self.group.unwrap_or(0));
        let mark = if self.is_stopped() { "!" } else { "Earlier:" };
        let error = self.last_error.iter().map(|error| format!("{mark} {feed} in group {group}: {error}"));
        let advice = self.failing_record.map(|record| {
            if self.kind == "view" {
                return "  If the view starts with a state: stop its node, empty its sink including the cursors, and start it again.".to_owned();
            }
            format!(
                "  The feed goes on by itself once the cause is gone. Only if the record itself is bad, give it up: {}",
                cluster.command_line(&format!("feeds skip {feed} {record} --group {group}"))
            )
        });
        let replay = (self.state == "lost" && self.kind == "exactly-once").then(|| {
            "  A reset `--from now` leaves a gap in the sink. To fill a load again, use `--from first` for a topic, and \
             `--from state` for a table."
                .to_owned()
        });
        let skipped = self.skipped.iter().map(|skipped| {
            format!("{feed} in group {group}: an operator has skipped record {}", skipped.record)
        });
        error.chain(advice).chain(replay).chain(skipped).collect()
    }
}

pub(super) fn rows(feeds: &[FeedStatus]) -> Vec<Row> {
    let of_feed = |feed: &FeedStatus| match &feed.groups[..] {
        [] => vec![Row::new(feed, None)],
        groups => groups.iter().map(|group| Row::new(feed, Some(group))).collect(),
    };
    feeds.iter().flat_map(of_feed).collect()
}

/// The feeds as each member that answers sees them.
async fn of_each_member(cluster: &Cluster) -> Vec<FeedStatus> {
    let statuses = cluster.operator.statuses().await.into_iter().filter_map(|(_, status)| status.ok());
    let members =
        statuses.max_by_key(|status| status.version).map(|status| status.members).unwrap_or_default();
    let answers = members.iter().map(async |member| {
        let node = cluster.node(&member.address).with_timeout(Duration::ZERO);
        runtime::timeout(NODE_TIMEOUT, FeedOperator::new(&node).glance()).await.ok()?.ok()
    });
    join_all(answers).await.into_iter().flatten().flatten().collect()
}

/// Adds what only one node knows: its views, why it cannot start a feed, and what a slow outside system retains.
fn merge(feeds: &mut Vec<FeedStatus>, others: Vec<FeedStatus>) {
    for other in others {
        let Some(feed) = feeds.iter_mut().find(|feed| feed.name == other.name) else {
            feeds.push(other);
            continue;
        };
        feed.error = feed.error.take().or(other.error);
        if feed.is_source()
            && let ([progress], [measured]) = (&mut feed.groups[..], &other.groups[..])
            && progress.held_bytes == 0
        {
            progress.held_bytes = measured.held_bytes;
        }
        if other.kind == Kind::View {
            feed.groups.extend(other.groups);
            feed.groups.sort_by_key(|at| (at.group, at.node));
            feed.groups.dedup_by_key(|at| (at.group, at.node));
        }
    }
}

pub(super) async fn list(cluster: &Cluster) -> Result<Answer, Failure> {
    let feeds = FeedOperator::new(&cluster.operator).status().await;
    let mut feeds = feeds.map_err(|error| cluster.failure("list the feeds", error, "status"))?;
    let (others, is_trial) = join(of_each_member(cluster), cluster.operator.is_trial()).await;
    merge(&mut feeds, others);
    let mut rows = rows(&feeds);
    let is_trial = is_trial.unwrap_or(false);
    if is_trial {
        rows.iter_mut().for_each(Row::hold_for_trial);
    }
    let mut lines = vec![match rows.is_empty() {
        true => "The cluster has no feeds.".to_owned(),
        false => render::table(&HEADING, &rows.iter().map(Row::cells).collect::<Vec<_>>()),
    }];
    lines.extend(rows.iter().flat_map(|row| row.notes(cluster)));
    if is_trial {
        let command = cluster.command_line("declare-real");
        lines.push(format!(
            "! The cluster is a trial, so only its links and views run. If it is the real one: {command}"
        ));
    }
    Ok(Answer { text: lines.join("\n"), json: json!({ "feeds": rows }) })
}

/// Says what an accepted order still waits for.
async fn unfinished(operator: FeedOperator<'_>, name: &str, change: &FeedsCommand) -> Option<&'static str> {
    let source =
        async || operator.status().await.ok()?.into_iter().find(|it| it.name == name && it.is_source());
    match change {
        FeedsCommand::Reset { .. } => {
            (source().await?.mode == Mode::Paused).then_some("begins again when you resume it")
        }
        FeedsCommand::Remove { .. } => {
            for _ in 0..RELEASE_LOOKS {
                if source().await?.groups.is_empty() {
                    return None;
                }
                runtime::sleep(RELEASE_INTERVAL).await;
            }
            Some(
                "has stopped, but has not released its outside system yet. Keep it in the program until it is `removed`",
            )
        }
        _ => None,
    }
}

pub(super) async fn change(cluster: &Cluster, change: FeedsCommand) -> Result<Answer, Failure> {
    let operator = FeedOperator::new(&cluster.operator);
    let (verb, feed, effect, result) = match &change {
        FeedsCommand::Pause { feed } => ("pause", feed, "is paused".to_owned(), operator.pause(feed).await),
        FeedsCommand::Resume { feed } => ("resume", feed, "runs".to_owned(), operator.resume(feed).await),
        FeedsCommand::Remove { feed } => {
            ("remove", feed, "is removed".to_owned(), operator.remove(feed).await)
        }
        FeedsCommand::Skip { feed, record, group } => (
            "skip",
            feed,
            format!("skips record {record} of group {group}"),
            operator.skip(feed, *group, *record).await,
        ),
        FeedsCommand::Reset { feed, from, group, even_healthy } => {
            let reset = async |start| match *even_healthy {
                true => operator.reset_even_healthy(feed, start).await,
                false => operator.reset(feed, *group, start).await,
            };
            let (result, text) = match from {
                Beginning::First => (reset(Start::First).await, "with the first record"),
                Beginning::Now => (reset(Start::Now).await, "after the newest record"),
                Beginning::State => (reset(Start::State).await, "with the state"),
                Beginning::Fork => (operator.reset_at_fork(feed, *group).await, "at the fork"),
            };
            ("reset", feed, format!("begins again {text}"), result)
        }
    };
    result.map_err(|error| cluster.failure("change the feed", error, "feeds"))?;
    let check = cluster.command_line("feeds");
    let effect = unfinished(operator, feed, &change).await.map_or(effect, str::to_owned);
    Ok(Answer {
        text: format!("The feed {feed} {effect}.\nCheck: {check}"),
        json: json!({ "done": verb, "feed": feed, "check": check }),
    })
}
