//! The routes for the rows of a table.

use std::ops::Bound;

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use serde::{Deserialize, Serialize};

use super::{Mount, PAGE_ROWS_MAX};
use crate::serve::{App, Call, Failure, Parameters, json, routes};
use crate::tables::{Change, Query, Row, Step, Table, TableClient, TableKey};
use crate::{Data, Read};

type TableApp<K, V> = App<Table<K, V>>;
type KeyInPath = Result<Path<String>, PathRejection>;

#[derive(Deserialize)]
struct Paging {
    after: Option<String>,
    limit: Option<u32>,
}

#[derive(Serialize)]
struct Page<K, V> {
    rows: Vec<Row<K, V>>,
}

pub(super) fn routes<K: TableKey, V: Data>(mount: &Mount) -> Router<TableApp<K, V>> {
    mount
        .standard_routes::<Table<K, V>, Change<K, V>>()
        .route(&mount.below("rows"), get(list))
        .route(&mount.below("rows/{*key}"), get(read).put(write).delete(delete))
}

/// A key that is a text stands in the URL as it is, and any other key as JSON.
fn parse<K: TableKey>(text: &str) -> Result<K, Failure> {
    let read = |json: &str| lovebird_input::json::from_slice::<K>(json.as_bytes());
    read(&serde_json::Value::from(text).to_string())
        .or_else(|_| read(text))
        .map_err(|mistake| Failure::invalid(format!("invalid key in the URL: {}", mistake.error)))
}

fn key_in<K: TableKey>(path: KeyInPath) -> Result<K, Failure> {
    parse(&path.map_err(|rejection| Failure::invalid(rejection.body_text()))?)
}

async fn read<K: TableKey, V: Data>(
    State(app): State<TableApp<K, V>>,
    path: KeyInPath,
    call: Call,
) -> Result<Response, Failure> {
    let query = Query::of_key(&key_in(path)?);
    let (group, done) = app.query(&call, query).await?;
    let mut rows =
        done.answer.rows().map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
    let missing = || Failure::new(StatusCode::NOT_FOUND, "the table has no such row").in_group(group);
    routes::answer(&rows.pop().ok_or_else(missing)?)
}

async fn write<K: TableKey, V: Data>(
    State(app): State<TableApp<K, V>>,
    path: KeyInPath,
    call: Call,
) -> Result<Response, Failure> {
    let step = Step::of_change(key_in(path)?, Some(json::read_value(call.body())?));
    routes::propose(&app, &call, step).await
}

async fn delete<K: TableKey, V: Data>(
    State(app): State<TableApp<K, V>>,
    path: KeyInPath,
    call: Call,
) -> Result<Response, Failure> {
    let step = Step::of_change(key_in(path)?, None);
    routes::propose(&app, &call, step).await
}

/// One page of the rows of all groups, in the order of their keys.
async fn list<K: TableKey, V: Data>(
    State(app): State<TableApp<K, V>>,
    Parameters(Paging { after, limit }): Parameters<Paging>,
    call: Call,
) -> Result<Response, Failure> {
    let limit = limit.unwrap_or(PAGE_ROWS_MAX);
    if !(1..=PAGE_ROWS_MAX).contains(&limit) {
        return Err(Failure::invalid(format!("invalid limit {limit}: expected 1 to {PAGE_ROWS_MAX}")));
    }
    // A log index means something only in its own group.
    let table = if call.group.is_some() || matches!(call.read(), Read::AsOf(_) | Read::AtLeast(_)) {
        TableClient::from(app.client(&call).await?.1)
    } else {
        let groups = app.node().lazy_groups::<Table<K, V>>(&app.routing().name);
        TableClient::from(groups.with_timeout(call.time_left()).connected().await?)
    };
    let start = after.as_deref().map(parse::<K>).transpose()?.map_or(Bound::Unbounded, Bound::Excluded);
    let mut pages = table.with_read(call.read()).range((start, Bound::Unbounded)).page_rows(limit);
    routes::answer(&Page { rows: pages.next().await?.unwrap_or_default() })
}
