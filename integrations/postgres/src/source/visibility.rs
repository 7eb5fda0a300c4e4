//! Asks which transactions a query sees.

use std::time::{Duration, Instant};

use lovebird_feeds::sources::SourceError;
use tokio_postgres::Row;

use super::position::Snapshot;
use super::server::Server;

pub(super) const SNAPSHOT: &str = "
    SELECT txid_snapshot_xmax(now) AS first_unseen, ARRAY(SELECT txid_snapshot_xip(now)) AS running
    FROM txid_current_snapshot() now";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// After this time, the source says that it waits for a commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the columns of [`SNAPSHOT`].
pub(super) fn snapshot_in(row: &Row) -> Result<Snapshot, SourceError> {
    Ok(Snapshot {
        first_unseen: row.try_get::<_, i64>("first_unseen")? as u32,
        running: row.try_get::<_, Vec<i64>>("running")?.into_iter().map(|xid| xid as u32).collect(),
    })
}

pub(super) async fn snapshot(server: &Server) -> Result<Snapshot, SourceError> {
    snapshot_in(&server.client.query_typed_one(SNAPSHOT, &[]).await?)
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
