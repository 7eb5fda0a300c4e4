//! Shows the sources among the feeds, and takes the operators' orders for them.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::SourceFeed;
use super::staging::{self, Change, Condition, Entry, Order, Query, Refusal, SOURCES_NAME};
use crate::delivery::metrics::{FeedFigures, publish_retained_bytes};
use crate::delivery::place::Place;
use crate::delivery::registry;
use crate::delivery::status::OUTSIDE;
use crate::{FeedStatus, GroupProgress, Kind, Mode, Start};

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a node waits for other nodes, at each of two steps.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

async fn entries(place: &Place, read: Read) -> Result<BTreeMap<String, Entry>, String> {
    if place.ids(SOURCES_NAME).is_none() {
        return Ok(BTreeMap::new());
    }
    let answered = runtime::timeout(ASK_TIMEOUT, staging::ask(place, Query::Summaries, read)).await;
    answered.unwrap_or_else(|_| Err(format!("{SOURCES_NAME} does not answer; see `lovebird groups`")))
}

/// The sources of the cluster and of this node's program.
pub(crate) async fn list(place: &Place, own: &[SourceFeed], is_fresh: bool) -> Vec<FeedStatus> {
    let read = if is_fresh { Read::Linearizable } else { Read::Stale };
    let (mut known, error) = match entries(place, read).await {
        Ok(known) => (known, None),
        // Without a majority, old figures are better than none.
        Err(error) => (entries(place, Read::Stale).await.unwrap_or_default(), Some(error)),
    };
    if is_fresh && error.is_none() && !place.may_be_trial().await {
        measure_retained(own, &known).await;
    }
    for source in own {
        known.entry(source.name.clone()).or_insert_with(|| Entry {
            target: source.target.name.clone(),
            last_error: Some("it starts when the programs of all nodes have it".to_owned()),
            ..Entry::default()
        });
    }
    let runs_sources = place.node().is_some_and(|node| node.leading_term().is_some());
    let describe = |(name, entry): (String, Entry)| {
        let source = own.iter().find(|source| source.name == name);
        let meter = source.and_then(|source| source.meter.as_ref()).filter(|_| entry.position.is_some());
        let retained_bytes = meter.map_or(0, |meter| meter.bytes(runs_sources));
        let is_missing = entry.mode != Mode::Removed && source.is_none();
        let missing = is_missing.then(|| {
            format!(
                "the program of node {} lacks the source: deploy it there. To end it for good, run \
                 `lovebird feeds remove {name}` while the nodes still have it",
                place.id().unwrap_or_default()
            )
        });
        FeedStatus {
            name,
            source: OUTSIDE.to_owned(),
            kind: Kind::Link(entry.target.clone()),
            mode: entry.mode,
            hold_bytes: 0,
            error: missing.or(error.clone()),
            groups: progress(entry, retained_bytes).into_iter().collect(),
        }
    };
    known.into_iter().map(describe).collect()
}

/// An outside system that is slow must not keep operators from the rest of the status.
async fn measure_retained(own: &[SourceFeed], entries: &BTreeMap<String, Entry>) {
    let measuring = runtime::join_all(own.iter().filter_map(|source| {
        let position = entries.get(&source.name)?.position.clone()?;
        Some(source.meter.as_ref()?.measure_for_operator(&source.name, position))
    }));
    drop(runtime::timeout(ASK_TIMEOUT, measuring).await);
}

/// Returns `None` once a removal is complete.
fn progress(entry: Entry, retained_bytes: u64) -> Option<GroupProgress> {
    let is_stopped = matches!(entry.condition, Condition::Failing | Condition::Lost);
    let mut progress = GroupProgress {
        node: entry.node,
        cursor: entry.batch.earlier + entry.batch.count,
        held_bytes: retained_bytes,
        is_stopped,
        is_lost: entry.condition == Condition::Lost,
        last_error: entry.last_error,
        ..GroupProgress::default()
    };
    if entry.mode == Mode::Removed {
        entry.position?;
        let cause = progress.last_error.filter(|_| is_stopped);
        let cause = cause.as_deref().unwrap_or("only a node whose program has the source can do that");
        progress.last_error =
            Some(format!("what the outside system keeps for it is not released yet: {cause}"));
    } else if entry.condition == Condition::Idle && entry.stale_through.is_empty() {
        progress.lag_records = Some(0);
    } else if entry.node.is_some() {
        progress.lag = Duration::from_nanos(runtime::unix_time().saturating_sub(entry.as_of_ns));
    }
    Some(progress)
}

/// Only the node that runs the sources shows their figures. So the sum over the nodes counts each source once.
pub(crate) async fn publish_figures(
    node: &NodeAccess,
    place: &Place,
    own: &(dyn Fn() -> Vec<SourceFeed> + Sync),
) {
    loop {
        for FeedStatus { name, error, mut groups, .. } in list(place, &own(), false).await {
            let mut figures = FeedFigures::default();
            let mut retained_bytes = 0;
            if let Some(progress) = groups.pop().filter(|_| node.leading_term().is_some()) {
                let error = error.or(progress.last_error.filter(|_| progress.is_stopped));
                retained_bytes = progress.held_bytes;
                figures.lag = progress.lag;
                figures.stopped = error.is_some().into();
                figures.trouble = error.map(|error| format!("the source {name} has stopped: {error}"));
            }
            figures.publish(node, &name);
            publish_retained_bytes(node, &name, retained_bytes);
        }
        runtime::sleep(PUBLISH_INTERVAL).await;
    }
}

/// The outer error makes the operator try again. The inner one is final.
pub(crate) async fn obey(
    place: &Place,
    name: &str,
    id: u64,
    order: registry::Order,
) -> Result<Result<(), String>, String> {
    let order = match order {
        registry::Order::Pause => Order::Pause,
        registry::Order::Resume => Order::Resume,
        registry::Order::Remove => Order::Remove,
        registry::Order::Reset { group: None, start: Start::First | Start::State } => Order::Reset,
        registry::Order::Reset { .. } | registry::Order::Skip { .. } => {
            return Ok(Err(format!(
                "{name} is a source, which leaves no change out: correct its cause of failure, or read everything \
                 again with `lovebird feeds reset {name} --from first`"
            )));
        }
    };
    tracing::info!(source = name, ?order, "an operator changes a source");
    let committed =
        staging::client(place).await?.propose((name.to_owned(), Change::Order { id, order })).await;
    match committed.map_err(|error| error.to_string())?.reply {
        Ok(()) => Ok(Ok(())),
        Err(Refusal::Removed) => Ok(Err(format!("{name} was removed: only a reset begins it again"))),
        Err(Refusal::Unknown | Refusal::Overtaken) => Err(format!("the source {name} has not begun yet")),
    }
}

/// Names a source that still writes into these groups.
pub(crate) async fn reason_to_keep(place: &Place, own: &[SourceFeed], groups: &str) -> Option<String> {
    let writes =
        |source: &FeedStatus| source.mode != Mode::Removed && source.kind == Kind::Link(groups.to_owned());
    let name = list(place, own, true).await.into_iter().find(writes)?.name;
    Some(format!("the source {name} still writes {groups}: first end it with `lovebird feeds remove {name}`"))
}
