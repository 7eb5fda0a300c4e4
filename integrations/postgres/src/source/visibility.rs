//! Asks which transactions a query sees.

use std::time::{Duration, Instant};

use lovebird_feeds::sources::SourceError;
use tokio_postgres::Row;

use super::position::Snapshot;
use super::server::Server;
use super::wire::Wire;

pub(super) const SNAPSHOT: &str = "
    SELECT txid_snapshot_xmax(now)::text AS first_unseen,
        array_to_string(ARRAY(SELECT txid_snapshot_xip(now)), ' ') AS running
    FROM txid_current_snapshot() now";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// After this time, the source says that it waits for a commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the columns of [`SNAPSHOT`].
pub(super) fn snapshot_in(row: &Row) -> Result<Snapshot, SourceError> {
    parse(row.try_get("first_unseen")?, row.try_get("running")?)
}

fn parse(first_unseen: &str, running: &str) -> Result<Snapshot, SourceError> {
    let xid = |text: &str| text.parse::<u64>().map(|wide| wide as u32);
    Ok(Snapshot {
        first_unseen: xid(first_unseen)?,
        running: running.split_whitespace().map(xid).collect::<Result<_, _>>()?,
    })
}

pub(super) async fn snapshot(server: &Server) -> Result<Snapshot, SourceError> {
    snapshot_in(&server.client.query_typed_one(SNAPSHOT, &[]).await?)
}

/// The snapshot of the transaction that is open on this connection.
pub(super) async fn snapshot_of(wire: &mut Wire) -> Result<Snapshot, SourceError> {
    let [first_unseen, running] = wire.query(SNAPSHOT).await?;
    parse(&first_unseen, &running)
}

/// A commit is in the stream before queries see it.
pub(super) async fn wait_until_seen(server: &Server, xid: u32) -> Result<(), SourceError> {
    let began = Instant::now();
    while !snapshot(server).await?.has_seen(xid) {
        if began.elapsed() > COMMIT_TIMEOUT {
            return Err(format!(
                "the source continues when the commit of the transaction {xid} has ended. It may wait for a synchronous \
                 standby: see pg_stat_activity"
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
