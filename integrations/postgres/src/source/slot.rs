//! Creates, checks and drops the replication slot of a source.
//!
//! The slot's name is that of the publication, with a random suffix. The cluster stores the suffix before it creates the
//! slot. So it finds its own slot after each crash, and never takes or drops that of another cluster.
//!
//! A *namesake* is a slot of the same database with another suffix. It may be left from a restore, or from a deleted
//! cluster, and would then keep all WAL. Only an operator can know that. So the source reports it, and waits.

use std::time::{Duration, Instant};

use futures_util::future::try_join4;
use lovebird_core::ports::secret::Secret;
use lovebird_feeds::sources::{Lost, SourceError};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{PgLsn, Type};

use super::position::{Lsn, Stage, TablePosition, restored};
use super::publication::{NAME_BYTES_MAX, Publication};
use super::replication::Replication;
use super::server::Server;
use super::table::Table;

/// The pattern below must match each result of this query.
const NEW_SUFFIX: &str = "SELECT '_' || left(gen_random_uuid()::text, 8)";
const ANY_SUFFIX: &str = "(_[0-9a-f]{8})?";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The server needs a moment to notice that the last reader of a slot has gone.
const READER_TIMEOUT: Duration = Duration::from_secs(3);

/// After this time, the source says that it waits for an open transaction.
const WRITERS_TIMEOUT: Duration = Duration::from_secs(5);

const OPEN_TRANSACTION: &str = "the source begins when the open transactions that write to this server have ended: \
    see pg_stat_activity and pg_prepared_xacts";

const NO_ROOM: &str = "all replication slots are in use: raise max_replication_slots, and restart PostgreSQL";

/// Only version 17 and later have `invalidation_reason` and `failover`.
const SLOT: &str = "
    SELECT coalesce(database, '(none)'),
        coalesce(to_jsonb(s) ->> 'invalidation_reason', CASE wal_status WHEN 'lost' THEN 'wal_removed' END),
        confirmed_flush_lsn, active_pid, to_jsonb(s) @> '{\"failover\": true}'
    FROM pg_replication_slots s WHERE slot_name = $1";

const RETAINED_BYTES: &str = "
    SELECT greatest(max(pg_current_wal_lsn() - restart_lsn), 0)::bigint
    FROM pg_replication_slots WHERE slot_name = $1 AND wal_status <> 'lost'";

pub(super) struct Slot<'a> {
    /// It needs no quotes in SQL.
    pub(super) name: String,
    /// The name without its suffix.
    stem: &'a str,
    publication: &'a Publication,
}

struct SlotState {
    database: String,
    /// Why the server has given up the slot.
    invalidation: Option<String>,
    /// `None` while the server creates the slot.
    confirmed: Option<Lsn>,
    reader: Option<i32>,
    /// Whether standbys may synchronize the slot.
    fails_over: bool,
}

struct Namesake {
    name: String,
    is_in_use: bool,
}

impl Namesake {
    fn refusal(self) -> SourceError {
        let name = self.name;
        format!(
            "PostgreSQL has a slot {name}. If it is that of another source or cluster, remove this source, and give it \
             another name. If it is left from before a restore, or from a deleted cluster, run \
             `SELECT pg_drop_replication_slot('{name}')`"
        )
        .into()
    }
}

/// Returns the first position.
pub(super) async fn plan(server: &Server, publication: &Publication) -> Result<TablePosition, SourceError> {
    let position = TablePosition {
        owns_publication: !publication.exists(server).await?,
        slot_suffix: server.client.query_one(NEW_SUFFIX, &[]).await?.try_get(0)?,
        ..TablePosition::default()
    };
    Slot::new(publication, &position).check_no_namesake(server).await?;
    Ok(position)
}

/// The size of the WAL that the server keeps for the source's slot.
pub(super) async fn retained_bytes(
    config: &Secret,
    publication: &Publication,
    position: &TablePosition,
) -> Result<u64, SourceError> {
    let server = Server::connect(config).await?;
    let name = Slot::new(publication, position).name;
    let row = server.client.query_typed_one(RETAINED_BYTES, &[(&name, Type::TEXT)]).await?;
    Ok(row.try_get::<_, i64>(0)?.try_into()?)
}

impl<'a> Slot<'a> {
    pub(super) fn new(publication: &'a Publication, position: &TablePosition) -> Slot<'a> {
        let suffix = &position.slot_suffix;
        let room = NAME_BYTES_MAX.saturating_sub(suffix.len());
        let stem = publication.name.get(..room).unwrap_or(&publication.name);
        Slot { name: format!("{stem}{suffix}"), stem, publication }
    }

    async fn state(&self, server: &Server) -> Result<Option<SlotState>, SourceError> {
        let Some(row) = server.client.query_typed_opt(SLOT, &[(&self.name, Type::TEXT)]).await? else {
            return Ok(None);
        };
        Ok(Some(SlotState {
            database: row.try_get(0)?,
            invalidation: row.try_get(1)?,
            confirmed: row.try_get::<_, Option<PgLsn>>(2)?.map(Lsn::from),
            reader: row.try_get(3)?,
            fails_over: row.try_get(4)?,
        }))
    }

    /// For a slot that the source has created.
    async fn own_state(&self, server: &Server) -> Result<Option<SlotState>, SourceError> {
        match self.state(server).await? {
            Some(SlotState { database, .. }) if database != server.database => Err(format!(
                "the slot {} belongs to the database {database}: name that one in the URL",
                self.name
            )
            .into()),
            state => Ok(state),
        }
    }

    /// The place from which the slot would send. Fails with [`Lost`] if it is gone.
    pub(super) async fn confirmed(&self, server: &Server) -> Result<Lsn, SourceError> {
        let confirmed = self.own_state(server).await?.and_then(|slot| slot.confirmed);
        Ok(confirmed.ok_or_else(|| Lost::new(self.why_missing(server)))?)
    }

    fn why_missing(&self, server: &Server) -> String {
        format!(
            "the database {} at {} has no slot {}, as after a restore of either side, an upgrade from PostgreSQL 16 or \
             older, or a failover to a standby that has not synchronized it. Patroni also drops slots that it does not know",
            server.database, server.route.endpoint, self.name
        )
    }

    fn why_invalid(&self, reason: &str) -> String {
        let name = &self.name;
        match reason {
            "wal_removed" => {
                format!("PostgreSQL has deleted WAL that the slot {name} needs: raise max_slot_wal_keep_size")
            }
            "idle_timeout" => {
                format!("PostgreSQL has given up the unused slot {name}: raise idle_replication_slot_timeout")
            }
            "rows_removed" => format!(
                "as a standby, this server has removed rows that the slot {name} needs: turn on hot_standby_feedback"
            ),
            _ => format!("PostgreSQL has invalidated the slot {name}, for the reason {reason}"),
        }
    }

    /// Release 0.2.2 creates its slots without this property.
    pub(super) async fn enable_failover(
        &self,
        server: &Server,
        stream: &mut Replication,
    ) -> Result<(), SourceError> {
        if server.has_lasting_slots() && self.state(server).await?.is_some_and(|slot| !slot.fails_over) {
            stream.enable_failover(&self.name).await?;
        }
        Ok(())
    }

    /// Prefers one that is not in use.
    async fn namesake(&self, server: &Server) -> Result<Option<Namesake>, SourceError> {
        let sql = "SELECT slot_name, active FROM pg_replication_slots
            WHERE slot_name ~ $1 AND slot_name <> $2 AND database = current_database() ORDER BY 2, 1 LIMIT 1";
        let pattern = format!("^{}{ANY_SUFFIX}$", self.stem);
        let found =
            server.client.query_typed_opt(sql, &[(&pattern, Type::TEXT), (&self.name, Type::TEXT)]).await?;
        let Some(row) = found else { return Ok(None) };
        Ok(Some(Namesake { name: row.try_get(0)?, is_in_use: row.try_get(1)? }))
    }

    async fn check_no_namesake(&self, server: &Server) -> Result<(), SourceError> {
        self.namesake(server).await?.map_or(Ok(()), |namesake| Err(namesake.refusal()))
    }

    /// The server waits for open transactions. It goes on after this call has given up, so a later one finds the slot.
    pub(super) async fn create(
        &self,
        server: &Server,
        table: &Table,
        published: TablePosition,
    ) -> Result<TablePosition, SourceError> {
        let client = &server.client;
        if self.own_state(server).await?.is_none() {
            self.check_no_namesake(server).await?;
            if self.publication.version(server, table).await?.as_ref() != Some(&published.publication) {
                let owns_publication = published.owns_publication || !self.publication.exists(server).await?;
                return Ok(TablePosition { stage: Stage::Planned, owns_publication, ..published });
            }
            let failover = if server.has_lasting_slots() { ", failover => true" } else { "" };
            let sql = format!(
                "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0;
                SELECT FROM pg_create_logical_replication_slot('{}', 'pgoutput'{failover})",
                self.name
            );
            match tokio::time::timeout(WRITERS_TIMEOUT, client.batch_execute(&sql)).await {
                Err(_) => return Err(OPEN_TRANSACTION.into()),
                Ok(Err(error)) if error.code() == Some(&SqlState::CONFIGURATION_LIMIT_EXCEEDED) => {
                    return Err(NO_ROOM.into());
                }
                Ok(created) => created?,
            }
        }
        let slot_start =
            self.own_state(server).await?.and_then(|slot| slot.confirmed).ok_or(OPEN_TRANSACTION)?;
        let newest_writer = client.query_one("SELECT txid_current()", &[]).await?.try_get(0)?;
        // Otherwise the server could forget that id in a crash.
        server.write_marker().await?;
        Ok(TablePosition { stage: Stage::Waiting(newest_writer), slot_start, ..published })
    }

    /// Fails with [`Lost`] unless the server still has all changes after this position.
    pub(super) async fn check(
        &self,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<(), SourceError> {
        let name = &self.name;
        // These queries share one round trip.
        let (state, wal_end, version, namesake) = try_join4(
            self.own_state(server),
            server.wal_end(),
            self.publication.version(server, table),
            self.namesake(server),
        )
        .await?;
        let cause = match state {
            None => self.why_missing(server),
            Some(SlotState { invalidation: Some(reason), .. }) => self.why_invalid(&reason),
            Some(slot) if slot.confirmed > Some(position.needed_from()) => format!(
                "the slot {name} is ahead of this cluster, because the cluster was restored, or another program has \
                 read the slot"
            ),
            Some(slot) if position.transaction.is_none() && slot.confirmed < Some(position.slot_start) => {
                return Err(restored().into());
            }
            _ if wal_end < position.seen_until() => return Err(restored().into()),
            _ if version.as_ref() != Some(&position.publication) => {
                format!(
                    "the table {} was replaced, or the publication {} was altered",
                    table.name, self.publication.name
                )
            }
            _ if position.primary_key != table.primary_key => {
                format!("the primary key of {} was replaced, or has another type", table.name)
            }
            Some(slot) if slot.fails_over && position.stage == Stage::Following && namesake.is_none() => {
                return server.check_standbys().await;
            }
            _ => return namesake.map_or(Ok(()), |namesake| Err(namesake.refusal())),
        };
        Err(Lost::new(cause).into())
    }

    /// Never ends the reader: this cluster may be a restored copy of one that still runs.
    pub(super) async fn wait_until_unused(&self, server: &Server) -> Result<(), SourceError> {
        let began = Instant::now();
        while let Some(SlotState { reader: Some(process), confirmed, .. }) = self.state(server).await? {
            if began.elapsed() > READER_TIMEOUT {
                let outlook = match confirmed {
                    Some(_) => "For a failed node, that ends within a minute",
                    None => "It creates the slot, and waits for open transactions",
                };
                return Err(format!(
                    "PostgreSQL's process {process} still uses the slot {}. {outlook}. If pg_stat_activity shows that \
                     it is not of another cluster, you can run `SELECT pg_terminate_backend({process})`",
                    self.name
                )
                .into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn release(&self, server: &Server, last: &TablePosition) -> Result<(), SourceError> {
        if self.own_state(server).await?.is_some() {
            self.wait_until_unused(server).await?;
            server.client.execute("SELECT FROM pg_drop_replication_slot($1)", &[&self.name]).await?;
        }
        match self.namesake(server).await? {
            Some(namesake) if last.has_slot() && !namesake.is_in_use => Err(namesake.refusal()),
            None if last.owns_publication => self.publication.drop_if_allowed(server).await,
            _ => Ok(()),
        }
    }
}

/// A commit is in the WAL before snapshots see it. If it lies before the slot's start, only the copy can bring it.
pub(super) async fn wait_for_writers(server: &Server, newest: i64) -> Result<(), SourceError> {
    let have_ended = "SELECT txid_snapshot_xmin(txid_current_snapshot()) > $1";
    let began = Instant::now();
    while !server.client.query_one(have_ended, &[&newest]).await?.try_get::<_, bool>(0)? {
        if began.elapsed() > WRITERS_TIMEOUT {
            return Err(OPEN_TRANSACTION.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
