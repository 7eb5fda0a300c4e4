//! Takes a source through a shutdown of PostgreSQL 17 or later, and through a `pg_upgrade` after it.
//!
//! `pg_upgrade` carries over only a slot that has confirmed the whole WAL. But our slot
//! [stays before its last transaction](super::position). So it moves to the end only in the server's last moment:
//!
//! 1. The server ends the connections for SQL, sends the rest of the stream, and asks for a status.
//! 2. The cluster stores the end of the stream in the position, as a [`Shutdown`].
//! 3. The source confirms that end, and the server stops.
//!
//! If any step fails, the source hangs up, and the slot stays where it was.

use std::time::{Duration, Instant};

use lovebird_feeds::sources::{Lost, SourceError};
use tokio_postgres::types::Type;

use super::Settings;
use super::position::{Lsn, Shutdown, TablePosition};
use super::replication::Replication;
use super::server::Server;
use super::table::Table;

/// A source with a backlog must not hold up the shutdown. Nor may it go on for long without its checks of the catalog.
const DRAIN_MAX: Duration = Duration::from_secs(5);

const HUNG_UP: &str = "PostgreSQL has closed the connection, as it does when it shuts down";

/// Has a row if the slot is as `pg_upgrade` has created it, and is younger than the publication and the primary key.
///
/// A new slot has decoded nothing, and spans only one record of running transactions, perhaps with a page's header.
const IS_UNTOUCHED: &str = "
    SELECT NOT EXISTS (
        SELECT FROM pg_partition_tree(prrelid) JOIN pg_inherits i ON inhrelid = relid
        WHERE age(i.xmin) <= age(catalog_xmin)) AS has_only_older_partitions
    FROM pg_replication_slots JOIN pg_stat_replication_slots USING (slot_name),
        pg_publication p JOIN pg_publication_rel r ON prpubid = p.oid, pg_constraint k
    WHERE slot_name = $1 AND total_txns = 0 AND confirmed_flush_lsn - restart_lsn <= 96
        AND pubname = $2 AND k.oid = $3 AND prrelid = conrelid
        AND least(age(p.xmin), age(r.xmin), age(k.xmin)) > age(catalog_xmin)";

/// The part of a stream in a shutdown.
pub(super) struct Drain {
    system: u64,
    began: Option<Instant>,
}

impl Drain {
    /// The stream must not have started yet.
    pub(super) async fn prepare(stream: &mut Replication) -> Result<Drain, SourceError> {
        Ok(Drain { system: stream.system().await?, began: None })
    }

    /// Fails once the stream must end. The cluster has stored this position.
    pub(super) async fn check(
        &mut self,
        server: &Server,
        stream: &mut Replication,
        stored: &TablePosition,
    ) -> Result<(), SourceError> {
        if let Some(shutdown) = stored.shutdown {
            stream.finish(shutdown.wal_end).await?;
            return Err(HUNG_UP.into());
        }
        if server.client.is_closed() {
            let began = self.began.get_or_insert_with(Instant::now);
            if !server.has_lasting_slots() || began.elapsed() > DRAIN_MAX {
                return Err(HUNG_UP.into());
            }
        }
        Ok(())
    }

    /// Notes the end of the stream if it has come. The stream must have brought the position's transaction.
    pub(super) fn note_end(&self, stream: &Replication, position: &mut TablePosition) {
        if self.began.is_some() && stream.is_asked() {
            position.note_shutdown(Shutdown { system: self.system, wal_end: stream.sent_until() });
        }
    }
}

/// Passes over the failure of a query if the server has ended the connection. [`Drain`] then ends the stream.
pub(super) async fn excuse(error: SourceError, server: &Server) -> Result<(), SourceError> {
    if error.is::<tokio_postgres::Error>() && server.has_hung_up().await { Ok(()) } else { Err(error) }
}

/// If the stored position is that of a shutdown, returns the one from which the source goes on. The usual checks follow.
pub(super) async fn resume(
    settings: &Settings,
    stored: Option<&TablePosition>,
) -> Result<Option<TablePosition>, SourceError> {
    let Some(position @ TablePosition { shutdown: Some(shutdown), .. }) = stored else { return Ok(None) };
    let server = Server::connect(&settings.config).await?;
    server.check().await?;
    let mut stream = Replication::connect(&server).await?;
    let system = stream.system().await?;
    stream.close().await;

    // The stream of the last connector may still be about to confirm the end.
    let slot = settings.slot(position);
    slot.wait_until_unused(&server).await?;
    let confirmed = slot.confirmed(&server).await?;
    if system == shutdown.system {
        return Ok(Some(position.clone().after_restart(confirmed)));
    }
    after_upgrade(settings, &server, position, confirmed).await.map(Some)
}

/// `pg_upgrade` has checked that the old slot had nothing left to send. It has created the slot and the catalog anew.
async fn after_upgrade(
    settings: &Settings,
    server: &Server,
    stored: &TablePosition,
    slot_start: Lsn,
) -> Result<TablePosition, SourceError> {
    let slot = settings.slot(stored).name;
    let name = &settings.publication.name;
    let table = Table::find(server, settings).await?;
    let version = settings.publication.version(server, &table).await?;
    let untouched = server
        .client
        .query_typed_opt(
            IS_UNTOUCHED,
            &[(&slot, Type::TEXT), (name, Type::TEXT), (&table.primary_key, Type::OID)],
        )
        .await?;
    let (Some(publication), Some(untouched)) = (version, untouched) else {
        return Err(Lost::new(format!(
            "since the upgrade of PostgreSQL, the publication {name} or the primary key of {} was altered, or the slot \
             {slot} has moved ahead of this cluster, as after the cluster's restore",
            table.name
        ))
        .into());
    };
    let mut position = TablePosition {
        publication,
        primary_key: table.primary_key,
        label_versions: None,
        ..stored.clone().starting_at(slot_start)
    };
    if untouched.try_get("has_only_older_partitions")? {
        position.partitions.renew_attachments(&table);
    }
    Ok(position)
}
