//! Creates, checks and drops the publication of a source. It tells the server which table to stream.
//!
//! PostgreSQL refuses each `UPDATE` and `DELETE` on a published table that has no replica identity, or whose identity has a
//! column that a publication lacks. A source must never cause that, so it gives up its stream instead.
//!
//! Partitions are published under their own names. With `publish_via_partition_root`, the stream would lack the truncate of one.

use lovebird_feeds::sources::{Lost, SourceError};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::position::TablePosition;
use super::server::Server;
use super::table::{TREE, Table};

/// PostgreSQL's limit for all names.
pub(super) const NAME_BYTES_MAX: usize = 63;

/// Version 14 has no columns for filters and lists.
const VERSION: &str = "
    SELECT p.xmin || '/' || r.oid FROM pg_publication p JOIN pg_publication_rel r ON prpubid = p.oid
    WHERE pubname = $1 AND prrelid = $2 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot
        AND to_jsonb(r) ->> 'prqual' IS NULL AND to_jsonb(r) ->> 'prattrs' IS NULL";

/// Follows [`TREE`]. Tells why the publication blocks updates and deletes. Only version 18 and later have `pubgencols`.
const BLOCKAGE: &str = "
    SELECT format('%s.%I, because %s', relnamespace::regnamespace, relname, cause)
    FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid,
        tree JOIN pg_class c ON c.oid = relid AND relkind = 'r' AND relpersistence = 'p'
        LEFT JOIN pg_index ON indrelid = c.oid AND indisvalid
            AND CASE relreplident WHEN 'd' THEN indisprimary AND indimmediate WHEN 'i' THEN indisreplident END,
        LATERAL (SELECT CASE
            WHEN relreplident <> 'f' AND indkey IS NULL THEN 'the table has no replica identity'
            ELSE (
                SELECT format('it lacks the generated column %I', attname) FROM pg_attribute
                WHERE attrelid = c.oid AND NOT attisdropped
                    AND (relreplident = 'f' OR attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]))
                    AND attgenerated <> '' AND attgenerated::text <> to_jsonb(p) ->> 'pubgencols' LIMIT 1)
            END AS cause) blockage
    WHERE pubname = $2 AND prrelid = $1 AND (pubupdate OR pubdelete) AND cause IS NOT NULL LIMIT 1";

/// Follows [`TREE`].
const OTHER_TABLE: &str = "
    SELECT relid::regclass::text FROM pg_get_publication_tables($2) WHERE relid NOT IN (SELECT relid FROM tree) LIMIT 1";

#[derive(Clone)]
pub(super) struct Publication {
    /// It needs no quotes in SQL, and none in a regular expression.
    pub(super) name: String,
}

impl Publication {
    /// Two sources can get the same name. The second one is then refused, because the first one has a slot.
    pub(super) fn of_source(source: &str) -> Publication {
        let letters =
            source.chars().map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '_' });
        Publication { name: "lovebird_".chars().chain(letters).take(NAME_BYTES_MAX).collect() }
    }

    pub(super) async fn exists(&self, server: &Server) -> Result<bool, SourceError> {
        let sql = "SELECT FROM pg_publication WHERE pubname = $1";
        Ok(server.client.query_opt(sql, &[&self.name]).await?.is_some())
    }

    /// The value for a position's field `publication`. Returns `None` unless all changes of the table are published.
    pub(super) async fn version(
        &self,
        server: &Server,
        table: &Table,
    ) -> Result<Option<String>, SourceError> {
        let row = server
            .client
            .query_typed_opt(VERSION, &[(&self.name, Type::TEXT), (&table.oid, Type::OID)])
            .await?;
        Ok(row.map(|row| row.try_get(0)).transpose()?)
    }

    /// Returns its version.
    pub(super) async fn create_if_missing(
        &self,
        server: &Server,
        table: &Table,
    ) -> Result<String, SourceError> {
        let mut create = format!("CREATE PUBLICATION {} FOR TABLE ONLY {}", self.name, table.name);
        // The table may also get such a column later.
        if server.publishes_generated_columns() {
            create += " WITH (publish_generated_columns = stored)";
        }
        if !self.exists(server).await? {
            self.create(server, table, &create).await?;
        }
        let name = &self.name;
        let remedy = format!("if nothing else subscribes to it, run `DROP PUBLICATION {name}; {create}`");
        // In the stream, another table looks like a partition that was dropped since.
        if table.is_partitioned
            && let Some(other) = self.ask(server, table, &format!("{TREE}{OTHER_TABLE}")).await?
        {
            return Err(format!(
                "the publication {name} has the table {other} beside the partitions of {}: {remedy}",
                table.name
            )
            .into());
        }
        let version = self.version(server, table).await?;
        Ok(version.ok_or_else(|| {
            format!("the publication {name} leaves out changes of the table {}: {remedy}", table.name)
        })?)
    }

    /// The table may have changed since its check. So the publication is committed only if it blocks no write. After an
    /// error, the caller drops the connection, and with it the transaction.
    async fn create(&self, server: &Server, table: &Table, statement: &str) -> Result<(), SourceError> {
        let created =
            server.client.batch_execute(&format!("BEGIN ISOLATION LEVEL READ COMMITTED; {statement}")).await;
        created.map_err(|error| match error.code() {
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                format!("{} may not publish the table: let an administrator run `{statement}`", server.user)
                    .into()
            }
            _ => SourceError::from(error),
        })?;
        if let Some(blocked) = self.ask(server, table, &format!("{TREE}{BLOCKAGE}")).await? {
            return Err(format!(
                "a publication would make PostgreSQL refuse each UPDATE and DELETE on {blocked}"
            )
            .into());
        }
        Ok(server.client.batch_execute("COMMIT").await?)
    }

    /// Runs a query about the table `$1` and the publication `$2`.
    async fn ask(&self, server: &Server, table: &Table, sql: &str) -> Result<Option<String>, SourceError> {
        let row =
            server.client.query_typed_opt(sql, &[(&table.oid, Type::OID), (&self.name, Type::TEXT)]).await?;
        Ok(row.map(|row| row.try_get(0)).transpose()?)
    }

    /// Fails if the publication blocks the application's writes. If the source may, it first takes the table out of it.
    pub(super) async fn withdraw_if_harmful(
        &self,
        server: &Server,
        table: &Table,
        position: Option<&TablePosition>,
    ) -> Result<(), SourceError> {
        let Some(blocked) = self.ask(server, table, &format!("{TREE}{BLOCKAGE}")).await? else {
            return Ok(());
        };
        let harm = format!(
            "the publication {} has made PostgreSQL refuse each UPDATE and DELETE on {blocked}",
            self.name
        );
        let withdraw = format!("ALTER PUBLICATION {} DROP TABLE ONLY {}", self.name, table.name);
        if position.is_some_and(|position| position.owns_publication) {
            match server.client.batch_execute(&withdraw).await {
                Ok(()) => {
                    return Err(
                        Lost::new(format!("{harm}. So the source has stopped publishing the table")).into()
                    );
                }
                Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(format!("{harm}: let an administrator run `{withdraw}` at once").into())
    }

    pub(super) async fn drop_if_allowed(&self, server: &Server) -> Result<(), SourceError> {
        match server.client.batch_execute(&format!("DROP PUBLICATION IF EXISTS {}", self.name)).await {
            // An administrator has created it after the source had failed to.
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(()),
            dropped => Ok(dropped?),
        }
    }
}
