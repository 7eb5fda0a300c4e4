//! Reads the present rows of a table.

use std::ops::Bound;

use lovebird::serve::axum::Json;
use lovebird::serve::axum::http::StatusCode;
use lovebird::serve::{Call, Failure, Parameters};
use lovebird::tables::{Row, TableClient};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Named;
use crate::server::record::{Key, Table};

const PAGE_ROWS_MAX: u32 = 1000;

#[derive(Deserialize)]
pub struct Paging {
    after: Option<String>,
    limit: Option<u32>,
}

async fn client(named: &Named, call: &Call) -> Result<TableClient<Key, Value>, Failure> {
    let log = named.log(call).await?;
    Ok(named.shards::<Table>(&log, call).await?.into())
}

fn describe(row: Row<Key, Value>) -> Value {
    json!({ "key": row.key, "value": row.value })
}

pub async fn one(named: Named, call: Call) -> Result<Json<Value>, Failure> {
    let row = client(&named, &call).await?.row(&Key(named.key.clone().unwrap_or_default())).await?;
    row.map(describe)
        .map(Json)
        .ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "the table has no such row"))
}

/// One page, in the order of the keys. The page after the last row is empty.
pub async fn page(
    named: Named,
    Parameters(Paging { after, limit }): Parameters<Paging>,
    call: Call,
) -> Result<Json<Value>, Failure> {
    let limit = limit.unwrap_or(PAGE_ROWS_MAX);
    if !(1..=PAGE_ROWS_MAX).contains(&limit) {
        return Err(Failure::invalid(format!("invalid limit {limit}: expected 1 to {PAGE_ROWS_MAX}")));
    }
    let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(Key(after)));
    let mut pages = client(&named, &call).await?.range((start, Bound::Unbounded)).page_rows(limit);
    let rows = pages.next().await?.unwrap_or_default();
    Ok(Json(json!({ "rows": Vec::from_iter(rows.into_iter().map(describe)) })))
}
