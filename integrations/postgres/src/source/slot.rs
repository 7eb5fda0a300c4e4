//! Creates, checks and drops the replication slot of a source.
//!
//! The slot's name is that of the publication, with a random suffix. The cluster stores the suffix before it creates the
//! slot. So it finds its own slot after each crash, and never takes or drops that of another cluster.
//!
//! A *namesake* is a slot of the same database with another suffix. It may be left from a restore, or from a deleted
//! cluster, and would then keep all WAL. Only an operator can know that. So the source reports it, and waits.

use std::time::{Duration, Instant};

use futures_util::future::try_join4;
use lovebird_feeds::sources::{Lost, SourceError};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{PgLsn, Type};

use super::position::{Lsn, Stage, TablePosition, restored};
use super::publication::{NAME_BYTES_MAX, Publication};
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

const SLOT: &str = "
    SELECT coalesce(database, '(none)'), coalesce(wal_status = 'lost', false), confirmed_flush_lsn, active_pid
    FROM pg_replication_slots WHERE slot_name = $1";

pub(super) struct Slot<'a> {
    /// It needs no quotes in SQL.
    pub(super) name: String,
    /// The name without its suffix.
    stem: &'a str,
    publication: &'a Publication,
}

struct SlotState {
    database: String,
    has_lost_wal: bool,
    /// `None` while the server creates the slot.
    confirmed: Option<Lsn>,
    reader: Option<i32>,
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
            has_lost_wal: row.try_get(1)?,
            confirmed: row.try_get::<_, Option<PgLsn>>(2)?.map(Lsn::from),
            reader: row.try_get(3)?,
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
            let sql = format!(
                "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0;
                SELECT FROM pg_create_logical_replication_slot('{}', 'pgoutput')",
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
            None => format!(
                "the database {} has no slot {name}, as after a restore of either side, or an upgrade or a failover \
                 of PostgreSQL",
                server.database
            ),
            Some(slot) if slot.has_lost_wal => {
                format!("PostgreSQL has deleted WAL that the slot {name} needs: raise max_slot_wal_keep_size")
            }
            Some(slot) if slot.confirmed > Some(position.needed_from()) => format!(
                "the slot {name} is ahead of this cluster, because the cluster was restored, or another program has \
                 read the slot"
            ),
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
