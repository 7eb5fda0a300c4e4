//! The compacted changelog as the source of a feed.

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::client::Client;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::format::codec::{Bincode, Codec, CodecError};
use lovebird_core::format::entry::EntryKind;
use lovebird_core::format::reply::push_reply;
use lovebird_core::ports::transport::Read;
use lovebird_core::service::NoService;

use super::packed::{Event, PackedRow};
use super::{AnyTable, Change, Query, Table};
use crate::delivery::place::AnyClient;
use crate::{Source, events};

/// The changelog of the table `name`, or of [`FIRST`](crate::FIRST), compacted by key. A new feed gets the live rows in batches of about
/// 1 MiB, and then each change. So it needs none of the earlier log.
///
/// If a row is deleted before the feed has reached it, the feed gets only the delete. For a link, the cluster keeps
/// the commands of all rows in memory until they are delivered. Those of all links together may take 1 GiB.
pub fn changes<T: AnyTable>(name: impl Into<String>) -> Source<T, Change<T::Key, T::Value>> {
    events(name).compacted(|client, after, base| read_rows(client, after, base).boxed())
}

/// The first live rows with `after < version <= base`, as what is left of their records.
pub fn live_rows(
    client: Client<NoService>,
    after: u64,
    base: u64,
) -> BoxFuture<'static, Result<Vec<RawRecord>, String>> {
    read_rows(client.retyped(), after, base).boxed()
}

async fn read_rows(client: AnyClient, after: u64, base: u64) -> Result<Vec<RawRecord>, String> {
    // Keys and values stay packed, so their types do not matter.
    let client = client.retyped::<Table<u8, ()>>();
    let answered = client.query(Query::changed(after, base), Read::AtLeast(base)).await;
    let rows = answered.map_err(|error| error.to_string())?.answer.rows;
    let records = rows.chunk_by(|one, next| one.version.index == next.version.index).map(record_of);
    records.collect::<Result<_, _>>().map_err(|error| error.0)
}

/// What is left of one record. Its payload has the number that each event had in the real record, in two bytes, big-endian.
fn record_of(rows: &[PackedRow<u8, ()>]) -> Result<RawRecord, CodecError> {
    let mut events = BytesMut::new();
    for row in rows {
        push_reply(&mut events, Ok(&Bincode::encode(&Event { key: &row.key, value: Some(&row.value) })?));
    }
    Ok(RawRecord {
        index: rows[0].version.index,
        term: 0,
        time_ns: 0,
        kind: EntryKind::Commands,
        payload: rows.iter().flat_map(|row| row.version.number.to_be_bytes()).collect(),
        reply: Bytes::new(),
        events: events.freeze(),
        is_from_link: false,
    })
}
