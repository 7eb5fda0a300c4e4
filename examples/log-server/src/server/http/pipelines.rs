//! Shows what each pipeline does.

use std::collections::BTreeMap;
use std::sync::Arc;

use lovebird::Read;
use lovebird::feeds::{FeedOperator, FeedStatus, GroupProgress, Mode};
use lovebird::security::Caller;
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::{Extension, Json};
use lovebird::serve::{App, Call, Failure};
use serde_json::{Value, json};

use crate::catalog::Catalog;
use crate::server::pipelines::Verdict;
use crate::server::{Shared, shards};

/// The pipelines of the cluster, and those of this node's file.
pub async fn list(
    State(app): State<App<Catalog>>,
    Extension(shared): Extension<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    call: Call,
) -> Result<Json<Value>, Failure> {
    let catalog = app.node().read(Read::Linearizable, |catalog, _| catalog.clone()).await?.answer;
    let operator = app.node().operator().with_timeout(call.time_left());
    let feeds = FeedOperator::new(&operator).status().await.map_err(shards::failure_of)?;

    let mut shown = BTreeMap::new();
    for (name, route) in catalog.pipelines.iter().filter(|(_, route)| shared.allows(&caller, &route.log.name))
    {
        let feed = feeds.iter().find(|feed| feed.name == *name);
        let (state, error) = match feed.map(state_of) {
            // A source may still have to drop its replication slot.
            None | Some(("removed", _)) if !catalog.has(&route.log) => {
                let text = "its topic or table was deleted: for a new one of that name, give the pipeline a new name";
                ("removed", Some(text.to_owned()))
            }
            known => known.unwrap_or(("waiting", None)),
        };
        let lag =
            feed.and_then(|feed| feed.groups.iter().map(|shard| shard.lag_records).sum::<Option<u64>>());
        let lag = lag.filter(|_| !["waiting", "removed"].contains(&state));
        let route = route.to_string();
        shown.insert(
            name,
            json!({ "name": name, "route": route, "state": state, "lag": lag, "error": error }),
        );
    }
    for pipeline in shared.pipelines.iter().filter(|pipeline| shared.allows(&caller, &pipeline.log)) {
        let (state, error) = match pipeline.verdict(&catalog) {
            Verdict::Run(_) => continue,
            Verdict::Bind(_) => ("waiting", None),
            Verdict::Wait(reason) => ("waiting", Some(reason)),
            Verdict::Refuse(reason) => ("refused", Some(reason)),
        };
        let name = &pipeline.name;
        shown.insert(
            name,
            json!({ "name": name, "route": null, "state": state, "lag": null, "error": error }),
        );
    }
    Ok(Json(json!({ "pipelines": Vec::from_iter(shown.into_values()) })))
}

/// The worst state of any shard, and its cause.
fn state_of(feed: &FeedStatus) -> (&'static str, Option<String>) {
    let lost = feed.groups.iter().find(|shard| shard.is_lost);
    let stopped = feed.groups.iter().find(|shard| shard.is_stopped);
    let is_silent =
        |shard: &&GroupProgress| shard.node.is_none() || (shard.lag_records.is_none() && !feed.is_source());
    match (feed.mode, lost, stopped) {
        // Only a source has progress after its removal, until it has dropped its replication slot.
        (Mode::Removed, ..) => match feed.groups.first() {
            Some(progress) => ("removing", progress.last_error.clone()),
            None => ("removed", None),
        },
        (_, Some(shard), _) => ("lost", shard.last_error.clone()),
        (Mode::Paused, ..) => ("paused", None),
        (_, _, Some(shard)) => ("failing", shard.last_error.clone()),
        _ if feed.error.is_some() => ("failing", feed.error.clone()),
        _ if feed.groups.is_empty() => ("waiting", None),
        _ => match feed.groups.iter().find(is_silent) {
            Some(shard) => ("waiting", Some(format!("the shard {} has not begun, or is down", shard.group))),
            None => ("running", None),
        },
    }
}
