//! A pipeline is a feed or a source of the library, under the same name. So `lovebird feeds` shows and controls it.

pub mod file;

use std::time::UNIX_EPOCH;

use lovebird::feeds::{Feed, ItemId, LiveFeeds, SinkError, commands};
use lovebird::security::Secret;
use lovebird::tables::changes;
use lovebird::{Client, Read, StartError};
use lovebird_postgres::{Load, mirror};
use lovebird_webhook::Webhook;
use serde_json::{Value, json};

use super::record::{Table, Topic};
use crate::catalog::{Catalog, Kind, LogId, Outside, Route};

/// A pipeline as this node's file declares it.
pub struct Pipeline {
    pub name: String,
    /// The name of the topic or table.
    pub log: String,
    outside: Outside,
    /// See [`Route::address`].
    address: u64,
    /// The connection string of a source or a load. It may have a password.
    url: Secret,
    webhook: Option<Webhook>,
    /// An earlier load in the file that writes the same SQL table.
    neighbour: Option<String>,
}

/// What a node does with a pipeline of its file.
pub enum Verdict {
    Run(LogId),
    /// The name is new, and must first be stored with its route.
    Bind(Route),
    Wait(String),
    Refuse(String),
}

impl Pipeline {
    pub fn verdict(&self, catalog: &Catalog) -> Verdict {
        // A pipeline stays with its generation, so it never goes on in a later log of the same name.
        let bound = catalog.pipelines.get(&self.name).map(|route| &route.log);
        let present = catalog.logs.get(&self.log).map(|log| &log.id);
        let Some(log) = bound.filter(|log| log.name == self.log).or(present) else {
            return Verdict::Wait(format!("there is no topic or table {} yet: create it", self.log));
        };
        if let Some(other) = self.neighbour.as_ref().filter(|_| log.kind == Kind::Table) {
            return Verdict::Refuse(format!(
                "the load {other} writes the same SQL table, but the load of a table needs its own"
            ));
        }
        let route = Route { log: log.clone(), outside: self.outside.clone(), address: self.address };
        match catalog.check_route(&self.name, &route) {
            Ok(()) if bound.is_some() => Verdict::Run(route.log),
            Ok(()) => Verdict::Bind(route),
            Err(refusal) => Verdict::Refuse(refusal.to_string()),
        }
    }

    pub fn start(&self, log: &LogId, catalog: Client<Catalog>, feeds: &LiveFeeds) -> Result<(), StartError> {
        let name = &self.name;
        let records = commands::<Topic>(log.groups()).starting_with_oldest();
        let changes = changes::<Table>(log.groups());
        let id = log.clone();
        // The catalog knows each destination, and has already refused a pipeline that would repeat another.
        let add = |feed: Feed| feeds.add(feed.allow_repeats());
        match (&self.outside, self.webhook.clone()) {
            (Outside::Source { table, .. }, _) => {
                let rows = mirror::<Value>(name, self.url.clone(), table).with_any_row();
                feeds.add_source(rows.into_table::<Table>(log.groups()))
            }
            (Outside::Load { schema, table, .. }, _) => {
                let load = schema
                    .iter()
                    .fold(Load::new(self.url.clone(), table), |load, schema| load.in_schema(schema));
                let schema = move || schema_of(catalog.clone(), id.clone());
                add(match log.kind {
                    Kind::Topic => {
                        load.json_records(name, records, |record| (record.key, record.value), schema)
                    }
                    Kind::Table => load.json_table(name, changes, schema),
                })
            }
            (Outside::Webhook, webhook) => {
                let webhook = webhook.expect("the file gives each webhook its URL");
                add(match log.kind {
                    Kind::Topic => webhook.at_least_once(name, records, move |item, record| {
                        element(&id, item, record.key, record.value)
                    }),
                    Kind::Table => webhook.at_least_once(name, changes, move |item, change| {
                        element(&id, item, change.key.0, change.value.unwrap_or_default())
                    }),
                })
            }
        }
    }
}

/// Reads a log's schema. The read is linearizable, so the schema is at least as new as any that a batch's records were checked against.
async fn schema_of(catalog: Client<Catalog>, id: LogId) -> Result<Option<Value>, SinkError> {
    let logs = catalog.query(Some(id.name.clone()), Read::Linearizable).await?.answer;
    let log = logs.into_iter().find(|log| log.id == id).ok_or("the topic or table was deleted")?;
    Ok(log.schema.as_deref().map(serde_json::from_str).transpose()?)
}

/// What a webhook gets for one record.
fn element(log: &LogId, item: ItemId, key: String, value: Value) -> Value {
    // A row that comes from the table, and not from its log, has no time.
    let time_ms = item.time().duration_since(UNIX_EPOCH).ok().filter(|time| !time.is_zero());
    json!({
        "id": item.to_string(),
        "name": log.name,
        "shard": item.group(),
        "offset": log.offset_base() + item.index(),
        "time_ms": time_ms.map(|time| time.as_millis() as u64),
        "key": key,
        "value": value,
    })
}
