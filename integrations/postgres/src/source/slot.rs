//! Creates, checks and drops the replication slot and the publication of a source. Both have the same name.

use std::time::{Duration, Instant};

use lovebird_feeds::sources::{Lost, SourceError};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::PgLsn;

use super::position::{Lsn, Stage, TablePosition, restored};
use super::server::Server;
use super::table::Table;

const NAME_BYTES_MAX: usize = 63;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The server needs a moment to notice that the last reader of a slot has gone.
const READER_TIMEOUT: Duration = Duration::from_secs(3);

/// After this time, the source says that it waits for an open transaction.
const WRITERS_TIMEOUT: Duration = Duration::from_secs(5);

const OPEN_TRANSACTION: &str = "the source begins when the open transactions that write to this server have ended: \
    see pg_stat_activity and pg_prepared_xacts";

const SLOT: &str = "
    SELECT coalesce(database, '(none)'), coalesce(wal_status = 'lost', false), confirmed_flush_lsn, active_pid
    FROM pg_replication_slots WHERE slot_name = $1";

/// Version 14 has no columns for filters and lists.
const PUBLICATION: &str = "
    SELECT p.xmin || '/' || r.oid FROM pg_publication p JOIN pg_publication_rel r ON prpubid = p.oid
    WHERE pubname = $1 AND prrelid = $2 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot
        AND to_jsonb(r) ->> 'prqual' IS NULL AND to_jsonb(r) ->> 'prattrs' IS NULL";

#[derive(Clone)]
pub(super) struct Slot {
    /// It needs no quotes in SQL.
    pub(super) name: String,
}

struct SlotState {
    database: String,
    has_lost_wal: bool,
    /// `None` while the server creates the slot.
    confirmed: Option<Lsn>,
    reader: Option<i32>,
}

impl Slot {
    /// Two sources can get the same name. The second one is then refused, because the slot exists.
    pub(super) fn of_source(source: &str) -> Slot {
        let letters =
            source.chars().map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '_' });
        Slot { name: "lovebird_".chars().chain(letters).take(NAME_BYTES_MAX).collect() }
    }

    async fn state(&self, server: &Server) -> Result<Option<SlotState>, SourceError> {
        let Some(row) = server.client.query_opt(SLOT, &[&self.name]).await? else { return Ok(None) };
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

    async fn has_publication(&self, server: &Server) -> Result<bool, SourceError> {
        let sql = "SELECT FROM pg_publication WHERE pubname = $1";
        Ok(server.client.query_opt(sql, &[&self.name]).await?.is_some())
    }

    /// See [`TablePosition::publication`]. Returns `None` unless it publishes all changes of the table.
    async fn publication(&self, server: &Server, table: &Table) -> Result<Option<String>, SourceError> {
        let row = server.client.query_opt(PUBLICATION, &[&self.name, &table.oid]).await?;
        Ok(row.map(|row| row.try_get(0)).transpose()?)
    }

    async fn check_free(&self, server: &Server) -> Result<(), SourceError> {
        let name = &self.name;
        if self.state(server).await?.is_some() {
            return Err(format!(
                "PostgreSQL has a slot {name} of another source or cluster: give this source another name. If the \
                 other one is gone for good, run `SELECT pg_drop_replication_slot('{name}')`"
            )
            .into());
        }
        Ok(())
    }

    /// Returns the first position.
    pub(super) async fn plan(&self, server: &Server) -> Result<TablePosition, SourceError> {
        self.check_free(server).await?;
        Ok(TablePosition {
            owns_publication: !self.has_publication(server).await?,
            ..TablePosition::default()
        })
    }

    /// The stream reads the catalog as it was at each change. So the publication must be older than the slot.
    pub(super) async fn publish(
        &self,
        server: &Server,
        table: &Table,
        planned: TablePosition,
    ) -> Result<TablePosition, SourceError> {
        let publication = self.create_publication(server, table).await?;
        self.check_free(server).await?;
        // A source that waited for room in the next stage could take another cluster's slot for its own.
        let has_room =
            "SELECT count(*) < current_setting('max_replication_slots')::int FROM pg_replication_slots";
        if !server.client.query_one(has_room, &[]).await?.try_get::<_, bool>(0)? {
            return Err(
                "all replication slots are in use: raise max_replication_slots, and restart PostgreSQL"
                    .into(),
            );
        }
        Ok(TablePosition { stage: Stage::Published, publication, primary_key: table.primary_key, ..planned })
    }

    /// The server waits for open transactions. It goes on after this call has given up, so a later one finds the slot.
    pub(super) async fn create(
        &self,
        server: &Server,
        published: TablePosition,
    ) -> Result<TablePosition, SourceError> {
        let client = &server.client;
        if self.own_state(server).await?.is_none() {
            let sql = format!(
                "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0;
                SELECT FROM pg_create_logical_replication_slot('{}', 'pgoutput')",
                self.name
            );
            tokio::time::timeout(WRITERS_TIMEOUT, client.batch_execute(&sql))
                .await
                .map_err(|_| OPEN_TRANSACTION)??;
        }
        let slot_start =
            self.own_state(server).await?.and_then(|slot| slot.confirmed).ok_or(OPEN_TRANSACTION)?;
        let newest_writer = client.query_one("SELECT txid_current()", &[]).await?.try_get(0)?;
        // Otherwise the server could forget that id in a crash.
        server.write_marker().await?;
        Ok(TablePosition { stage: Stage::Waiting(newest_writer), slot_start, ..published })
    }

    async fn create_publication(&self, server: &Server, table: &Table) -> Result<String, SourceError> {
        let create = format!("CREATE PUBLICATION {} FOR TABLE ONLY {}", self.name, table.name);
        if !self.has_publication(server).await? {
            server.client.batch_execute(&create).await.map_err(|error| match error.code() {
                Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                    format!("{} may not publish the table: let an administrator run `{create}`", server.user)
                        .into()
                }
                _ => SourceError::from(error),
            })?;
        }
        self.publication(server, table).await?.ok_or_else(|| {
            let name = &self.name;
            format!("the publication {name} leaves out changes of the table: run `DROP PUBLICATION {name}; {create}`").into()
        })
    }

    /// Fails with [`Lost`] unless the server still has all changes after this position.
    pub(super) async fn check(
        &self,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<(), SourceError> {
        let name = &self.name;
        let cause = match self.own_state(server).await? {
            None => format!(
                "the database {} has no slot {name}, as after a restore, an upgrade or a failover of PostgreSQL",
                server.database
            ),
            Some(slot) if slot.has_lost_wal => {
                format!("PostgreSQL has deleted WAL that the slot {name} needs: raise max_slot_wal_keep_size")
            }
            Some(slot) if slot.confirmed > Some(position.needed_from()) => format!(
                "the slot {name} is ahead of this cluster, because the cluster was restored, or another program has \
                 read the slot"
            ),
            _ if server.wal_end().await? < position.seen_until() => return Err(restored().into()),
            _ if self.publication(server, table).await?.as_ref() != Some(&position.publication) => {
                format!("the table {} was replaced, or the publication {name} was altered", table.name)
            }
            _ if position.primary_key != table.primary_key => {
                format!("the primary key of {} was replaced, or has another type", table.name)
            }
            _ => return Ok(()),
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
        // Another cluster has taken the name first, and needs the publication.
        if last.stage == Stage::Planned && self.state(server).await?.is_some() {
            return Ok(());
        }
        if self.own_state(server).await?.is_some() {
            self.wait_until_unused(server).await?;
            server.client.execute("SELECT FROM pg_drop_replication_slot($1)", &[&self.name]).await?;
        }
        if last.owns_publication {
            match server.client.batch_execute(&format!("DROP PUBLICATION IF EXISTS {}", self.name)).await {
                // An administrator has created it after the source had failed to.
                Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {}
                dropped => dropped?,
            }
        }
        Ok(())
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
