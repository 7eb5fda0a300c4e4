//! Reads one shard of a topic or a table.
//!
//! A new reader of a table first gets the rows that were last written up to some log index, in the order of those writes. It then gets
//! the changes after that index. A row that is written meanwhile leaves the first list, and comes with the second. The first list needs no
//! log, so a reader can resume within it however old the rows are.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::stream::{self, Stream};
use lovebird::serve::axum::http::StatusCode;
use lovebird::serve::{Call, Failure};
use lovebird::subscriptions::{Event, Outputs, Position, SubscribeError, Subscription};
use lovebird::tables::{Change, Query};
use lovebird::{Client, Read};
use serde::Serialize;
use serde_json::Value;

use super::start::{Start, next_after};
use super::{Named, last_index, line_of};
use crate::catalog::{Kind, Log};
use crate::server::http::or_deleted;
use crate::server::record::{Key, Table, Topic};

/// A reader that follows is told to use another node after this time without a quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(10);

pub struct ShardReader {
    shard: u32,
    offset_base: u64,
    source: Source,
    /// The log index of the next record to read.
    next: u64,
    /// The reader ends after this log index, unless it follows.
    last: u64,
    follows: bool,
    ready: VecDeque<Vec<u8>>,
}

enum Source {
    /// The records of a topic. A reader that starts at the oldest record keeps the client until its first event, to subscribe again if the
    /// log's beginning is purged.
    Records(Subscription<Topic>, Option<Client<Topic>>),
    /// The rows that were last written up to this position.
    Rows(Client<Table>, Position),
    Changes(Outputs<Table, Change<Key, Value>>),
}

#[derive(Serialize)]
struct Line<'a> {
    shard: u32,
    offset: u64,
    time_ms: Option<u128>,
    key: &'a str,
    value: &'a Value,
    next: String,
}

impl ShardReader {
    pub async fn open(
        named: &Named,
        log: &Log,
        shard: u32,
        start: Start,
        follows: bool,
        call: &Call,
    ) -> Result<ShardReader, Failure> {
        let mut last = last_index(named, log, shard, call.time_left()).await?;
        let next = start.index(&log.id, last).map_err(|failure| failure.with("shard", shard))?;
        let after = if let Start::At(_, position) = start { position } else { None };
        let is_new = matches!(start, Start::Oldest);
        let source = match log.id.kind {
            Kind::Topic => {
                let client = named.shards::<Topic>(log, call).await?.group(shard);
                let records =
                    after.map_or_else(|| client.subscribe(next), |after| client.subscribe_after(after));
                Source::Records(records.fail_without_quorum(QUORUM_WAIT), is_new.then_some(client))
            }
            Kind::Table => {
                // Each page of rows gets a fixed timeout, and not what is left of the request's, because a reader may take any time.
                let client = named.shards::<Table>(log, call).await?.group(shard).with_timeout(QUORUM_WAIT);
                match after {
                    _ if is_new => {
                        let end =
                            client.query_with_position(Query::changed(0, 0), Read::Linearizable).await?;
                        last = end.position.index();
                        Source::Rows(client, end.position)
                    }
                    Some(end) if end.index() >= next => Source::Rows(client, end),
                    _ => Source::changes(&client, next, after),
                }
            }
        };
        let offset_base = log.id.offset_base();
        Ok(ShardReader { shard, offset_base, source, next, last, follows, ready: VecDeque::new() })
    }

    pub fn lines(self) -> impl Stream<Item = Result<Vec<u8>, Failure>> {
        stream::try_unfold(self, |mut reader| async move {
            while reader.ready.is_empty() && (reader.follows || reader.next <= reader.last) {
                reader.advance().await.map_err(|failure| or_deleted(failure).with("shard", reader.shard))?;
            }
            Ok(reader.ready.pop_front().map(|line| (line, reader)))
        })
    }

    async fn advance(&mut self) -> Result<(), Failure> {
        match &mut self.source {
            Source::Records(records, searcher) => match (records.next().await, searcher.as_ref()) {
                (Err(SubscribeError::Purged { first, .. }), Some(client)) if first > self.next => {
                    *records = client.subscribe(first).fail_without_quorum(QUORUM_WAIT);
                    self.next = first;
                }
                (Ok(event), _) => {
                    *searcher = None;
                    self.next = records.next_index();
                    let position = records.position();
                    if let Event::Record(record) = event {
                        self.push(
                            record.index,
                            Some(record.time),
                            &record.command.key,
                            &record.command.value,
                            position,
                        );
                    }
                }
                (Err(error), _) => return Err(self.explain(error)),
            },
            Source::Rows(client, end) => {
                let (client, end) = (client.clone(), *end);
                self.advance_in_rows(&client, end).await?;
            }
            Source::Changes(changes) => {
                let output = changes.next().await;
                let position = changes.position();
                let output = output.map_err(|error| self.explain(error))?;
                self.next = output.index + 1;
                for Change { key, value, .. } in output.events {
                    self.push(output.index, Some(output.time), &key.0, &value.unwrap_or_default(), position);
                }
            }
        }
        Ok(())
    }

    async fn advance_in_rows(&mut self, client: &Client<Table>, end: Position) -> Result<(), Failure> {
        let page =
            client.query(Query::changed(self.next - 1, end.index()), Read::AtLeast(end.index())).await?;
        let rows =
            page.answer.rows().map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
        for row in rows {
            self.push(row.version, None, &row.key.0, &row.value, Some(end));
            self.next = row.version + 1;
        }
        if !page.answer.has_more() {
            // A row that was rewritten during the listing comes as a change. So even a reader that does not follow reads up to the present.
            self.next = end.index() + 1;
            self.last = client.query(Query::changed(0, 0), Read::Linearizable).await?.index;
            self.source = Source::changes(client, self.next, Some(end));
        }
        Ok(())
    }

    fn push(
        &mut self,
        index: u64,
        time: Option<SystemTime>,
        key: &str,
        value: &Value,
        position: Option<Position>,
    ) {
        let offset = self.offset_base + index;
        let time_ms = time.map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis());
        let line =
            Line { shard: self.shard, offset, time_ms, key, value, next: next_after(offset, position) };
        self.ready.push_back(line_of(&line));
    }

    /// Rewords a subscription's error for an HTTP client, because the library's message gives advice for a Rust caller.
    fn explain(&self, error: SubscribeError) -> Failure {
        let offset = self.offset_base + self.next;
        match error {
            SubscribeError::Purged { first, .. } => {
                let text =
                    format!("the record at the offset {offset} has expired: begin again without `from`");
                Failure::new(StatusCode::GONE, text).with("oldest", self.offset_base + first)
            }
            SubscribeError::OtherCluster { .. } => Failure::new(
                StatusCode::GONE,
                format!(
                    "the record before the offset {offset} is not the one that you have read: it belongs to another shard, or a \
                     restore has taken it back"
                ),
            ),
            error => error.into(),
        }
    }
}

impl Source {
    fn changes(client: &Client<Table>, next: u64, after: Option<Position>) -> Source {
        let changes = after.map_or_else(|| client.outputs(next), |after| client.outputs_after(after));
        Source::Changes(changes.fail_without_quorum(QUORUM_WAIT))
    }
}
