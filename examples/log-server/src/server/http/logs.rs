//! Creates, changes, lists and deletes topics and tables.

use std::sync::Arc;

use futures_util::future::try_join_all;
use lovebird::Read;
use lovebird::security::Caller;
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::http::StatusCode;
use lovebird::serve::axum::{Extension, Json};
use lovebird::serve::{App, Call, Failure, Parameters};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::{Named, read};
use crate::catalog::{Catalog, Command, Kind, Limits, Log, Refusal, SHARDS_MAX};
use crate::server::{Shared, schema, shards};

const BODY_BYTES_MAX: usize = 1 << 20;

/// The default retention of a table's changes, which is how long a reader can be away without missing a delete. Rows never expire.
const TABLE_RETENTION: Limits = Limits { seconds: Some(7 * 24 * 3600), bytes: None };

/// The allowed values of a retention. A smaller one is probably a mistake, such as -1 or 0 for "no limit".
const SECONDS: std::ops::RangeInclusive<u64> = 1..=100 * 365 * 24 * 3600;
const BYTES: std::ops::RangeInclusive<u64> = 64 << 10..=1 << 50;

/// The body of a `PUT`. What it leaves out stays as it is.
#[derive(Default, Deserialize)]
#[serde(expecting = "an object with shards, retention or schema")]
struct Settings {
    shards: Option<u32>,
    retention: Option<Limits>,
    schema: Option<Value>,
}

pub async fn put(named: Named, call: Call) -> Result<(StatusCode, Json<Value>), Failure> {
    let settings = Settings::of(&call)?;
    let schema =
        settings.schema.as_ref().map(|schema| block_in_place(|| schema::accept(schema))).transpose()?;
    let node = named.app.node();
    let catalog = node.client().with_timeout(call.time_left());

    // A topic has no files of its own, so it need not wait for its turn.
    let turn = match named.kind {
        Kind::Table => Some(named.shared.creating_table.lock().await),
        Kind::Topic => None,
    };
    let mut status = StatusCode::OK;
    if named.find(&call).await?.is_none() {
        let count = settings.shards.unwrap_or(1);
        // The catalog refuses any other number.
        if (1..=SHARDS_MAX).contains(&count)
            && let Err(failure) = shards::check_fit(node, named.kind, count, named.shared.replicas).await
            // Another node may have created this very log meanwhile.
            && named.find(&call).await?.is_none()
        {
            return Err(failure);
        }
        let usual = if named.kind == Kind::Table { TABLE_RETENTION } else { Limits::default() };
        let create = Command::Create {
            kind: named.kind,
            name: named.name.clone(),
            shards: count,
            retention: settings.retention.unwrap_or(usual),
            schema: schema.clone(),
        };
        match catalog.propose(create).await?.reply {
            Ok(()) => status = StatusCode::CREATED,
            // Another request was faster, so this one is a change.
            Err(Refusal::Exists) => {}
            Err(refusal) => return Err(refusal.into()),
        }
    }
    let if_created = |failure| if status == StatusCode::CREATED { unfinished(failure) } else { failure };
    let mut has_stored = status == StatusCode::CREATED;
    let mut log = named.find(&call).await.map_err(if_created)?.ok_or(Refusal::Outdated)?;
    if let Some(change) = settings.change_of(&log, schema)? {
        catalog.propose(change).await.map_err(Failure::from).map_err(if_created)?.reply?;
        log = named.find(&call).await.map_err(unfinished)?.ok_or(Refusal::Outdated)?;
        has_stored = true;
    }

    // A repeated request thus also completes a creation that has timed out.
    let created = shards::create(node, &log.id, log.shards, named.shared.replicas).await;
    drop(turn);
    let writable = match created {
        Ok(()) => until_writable(&named, &log).await,
        Err(failure) => Err(failure),
    };
    match writable {
        Ok(()) => Ok((status, Json(describe(&log)?))),
        Err(_) if shards::are_deleted(node, &log.id) => Err(Refusal::Outdated.into()),
        Err(failure) => Err(if has_stored { unfinished(failure) } else { failure }),
    }
}

/// Once a request has stored its settings, the server keeps trying to complete them. So no failure may say that it had no effect.
fn unfinished(failure: Failure) -> Failure {
    if failure.status() == StatusCode::GATEWAY_TIMEOUT {
        return failure;
    }
    let text = "the settings are stored, but not in force yet: repeat the request, or send a DELETE";
    Failure::new(StatusCode::GATEWAY_TIMEOUT, text).with("because", json!(failure)["error"].take())
}

/// Waits until each of the log's shards answers, so that the caller can write at once.
async fn until_writable(named: &Named, log: &Log) -> Result<(), Failure> {
    let ends = (0..log.shards).map(|shard| read::last_index(named, log, shard, shards::CHANGE_TIME));
    try_join_all(ends).await.map(drop).map_err(|_| {
        let text = "the settings are stored, but not all shards answer yet: repeat the request, or see `lovebird groups`";
        Failure::new(StatusCode::GATEWAY_TIMEOUT, text)
    })
}

impl Settings {
    fn of(call: &Call) -> Result<Settings, Failure> {
        if call.body().len() > BODY_BYTES_MAX {
            let text = format!("the settings may have {BODY_BYTES_MAX} bytes");
            return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
        let settings: Settings = call.json::<Option<_>>()?.unwrap_or_default();
        let Limits { seconds, bytes } = settings.retention.unwrap_or_default();
        for (name, limit, allowed) in [("seconds", seconds, SECONDS), ("bytes", bytes, BYTES)] {
            if limit.is_some_and(|limit| !allowed.contains(&limit)) {
                return Err(Failure::invalid(format!(
                    "invalid retention: {name} must be from {} to {}. Leave it out for no limit",
                    allowed.start(),
                    allowed.end()
                )));
            }
        }
        Ok(settings)
    }

    /// The command that gives `log` these settings, or `None` if it has them already. `text` is the new schema as it would be stored.
    fn change_of(&self, log: &Log, text: Option<String>) -> Result<Option<Command>, Failure> {
        let refuse = |text: String| Err(Failure::new(StatusCode::CONFLICT, text));
        if self.shards.is_some_and(|shards| shards != log.shards) {
            return refuse(format!(
                "it has {} shards, and that cannot change, because keys would move",
                log.shards
            ));
        }
        let schema = match (log.schema.clone(), self.schema.as_ref().zip(text)) {
            (old, Some((_, text))) if old.as_ref() == Some(&text) => None,
            (Some(old), Some((new, text))) => {
                block_in_place(|| schema::check_change(&schema::parse(&old)?, new))?;
                Some((old, text))
            }
            (None, Some(_)) => {
                return refuse(
                    "it was created without a schema, so its records need not fit one: delete it first, or use a new name"
                        .to_owned(),
                );
            }
            (_, None) => None,
        };
        let retention = self.retention.filter(|retention| *retention != log.retention);
        Ok((schema.is_some() || retention.is_some()).then(|| Command::Change {
            id: log.id.clone(),
            retention,
            schema,
        }))
    }
}

pub async fn show(named: Named, call: Call) -> Result<Json<Value>, Failure> {
    describe(&named.log(&call).await?).map(Json)
}

pub async fn list(
    State(app): State<App<Catalog>>,
    Extension(kind): Extension<Kind>,
    Extension(shared): Extension<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    call: Call,
) -> Result<Json<Value>, Failure> {
    let logs =
        app.node().client().with_timeout(call.time_left()).query(None, Read::Linearizable).await?.answer;
    let shown = logs.iter().filter(|log| log.id.kind == kind && shared.allows(&caller, &log.id.name));
    let described = shown.map(describe).collect::<Result<Vec<_>, _>>()?;
    Ok(Json(json!({ format!("{}s", kind.noun()): described })))
}

/// With `generation`, a late or repeated request cannot delete a later log of the same name.
#[derive(Deserialize)]
pub struct Deletion {
    generation: Option<u32>,
}

pub async fn delete(
    named: Named,
    Parameters(Deletion { generation }): Parameters<Deletion>,
    call: Call,
) -> Result<Json<Value>, Failure> {
    let log = named.log(&call).await?;
    if generation.is_some_and(|generation| generation != log.id.generation) {
        let text = format!("nothing was deleted: {} has the generation {}", log.id.name, log.id.generation);
        return Err(Failure::new(StatusCode::CONFLICT, text));
    }
    // Only shards that exist can be deleted, and a creation may still be under way. If they are deleted already, this fails.
    let node = named.app.node();
    let created = shards::create(node, &log.id, log.shards, named.shared.replicas).await;
    if created.is_err_and(|failure| failure.status() == StatusCode::CONFLICT) {
        // A table may lack its shards because their files do not fit. A topic needs none, and can take their name.
        let _ = shards::create_as(node, Kind::Topic, &log.id, 1, named.shared.replicas).await;
    }
    shards::delete(node, &log.id).await?;
    Ok(Json(json!({ "deleted": log.id.name, "generation": log.id.generation })))
}

fn describe(log: &Log) -> Result<Value, Failure> {
    let mut described = json!({
        "name": log.id.name,
        "generation": log.id.generation,
        "shards": log.shards,
        "retention": log.retention,
        "schema": log.schema.as_deref().map(schema::parse).transpose()?,
    });
    if let Some(source) = &log.source {
        described["source"] = source.clone().into();
    }
    Ok(described)
}
