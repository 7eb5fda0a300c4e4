//! Sends the records of a topic or a table as lines of JSON.

mod shard;
mod start;

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, Stream, StreamExt};
use lovebird::Read;
use lovebird::embed::json_line;
use lovebird::serve::axum::body::Body;
use lovebird::serve::axum::response::{IntoResponse, Response};
use lovebird::serve::{Call, Failure, Parameters};
use lovebird::tables::Query;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Named, or_deleted};
use crate::catalog::{Kind, Log};
use crate::server::record::{Table, Topic};
use shard::ShardReader;
use start::Start;

/// The response waits this long for its first lines, so that an error there can still set the status.
const FIRST_WAIT: Duration = Duration::from_millis(500);

/// An idle response gets an empty line after this time. Only by sending does a node notice that its reader is gone.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

const LINES_AT_ONCE: usize = 64;

#[derive(Deserialize)]
pub struct Options {
    shard: Option<u32>,
    from: Option<String>,
    follow: Option<String>,
    limit: Option<usize>,
}

pub async fn read(
    named: Named,
    Parameters(options): Parameters<Options>,
    call: Call,
) -> Result<Response, Failure> {
    let Options { shard, from, follow, limit } = options;
    let follows = match follow.as_deref() {
        None | Some("false" | "0") => false,
        Some("" | "true" | "1") => true,
        Some(_) => return Err(Failure::invalid("invalid follow: expected true or false")),
    };
    let log = named.log(&call).await?;
    let shards = match shard {
        Some(shard) if shard >= log.shards => {
            return Err(Failure::invalid(format!("invalid shard: expected 0 to {}", log.shards - 1)));
        }
        Some(shard) => shard..shard + 1,
        None => 0..log.shards,
    };
    let starts = Start::parse_all(from.as_deref().unwrap_or_default(), shards.len())?;
    let place = named.app.place_for_stream()?;

    let opening = shards
        .zip(starts)
        .map(|(shard, start)| ShardReader::open(&named, &log, shard, start, follows, &call));
    let readers =
        try_join_all(opening).await.map_err(or_deleted)?.into_iter().map(|reader| reader.lines().boxed());
    let mut lines = stream::select_all(readers).take(limit.unwrap_or(usize::MAX)).fuse();
    let first = timeout(FIRST_WAIT, lines.next()).await.ok().flatten().transpose()?;

    let body = pieces(stream::iter(first.map(Ok)).chain(lines)).map(move |piece| {
        let _held = &place;
        Ok::<_, Infallible>(piece)
    });
    // Without the second header, nginx holds the lines back until its buffer is full.
    Ok(([("content-type", "application/x-ndjson"), ("x-accel-buffering", "no")], Body::from_stream(body))
        .into_response())
}

fn line_of(value: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_string(value).expect("a JSON value has its JSON");
    (json_line(json) + "\n").into_bytes()
}

/// Joins the lines that are ready. The first failure becomes the last line.
fn pieces(lines: impl Stream<Item = Result<Vec<u8>, Failure>> + Unpin) -> impl Stream<Item = Vec<u8>> {
    stream::unfold(Some(lines.ready_chunks(LINES_AT_ONCE)), |chunks| async move {
        let mut chunks = chunks?;
        let Ok(chunk) = timeout(KEEP_ALIVE, chunks.next()).await else {
            return Some((b"\n".to_vec(), Some(chunks)));
        };
        let mut piece = Vec::new();
        for line in chunk? {
            match line {
                Ok(line) => piece.extend(line),
                Err(failure) => {
                    let status = failure.status().as_u16();
                    piece.extend(line_of(&failure.with("status", status)));
                    return Some((piece, None));
                }
            }
        }
        Some((piece, Some(chunks)))
    })
}

/// The log index of a shard's last record. It covers all records that were acknowledged before this call.
pub async fn last_index(named: &Named, log: &Log, shard: u32, time: Duration) -> Result<u64, Failure> {
    let node = named.app.node();
    let groups = log.id.groups();
    Ok(match log.id.kind {
        Kind::Topic => {
            let shards = node.lazy_groups::<Topic>(&groups).with_timeout(time).connected().await?;
            shards.group(shard).with_timeout(time).query((), Read::Linearizable).await?.index
        }
        Kind::Table => {
            let shards = node.lazy_groups::<Table>(&groups).with_timeout(time).connected().await?;
            shards
                .group(shard)
                .with_timeout(time)
                .query(Query::changed(0, 0), Read::Linearizable)
                .await?
                .index
        }
    })
}
