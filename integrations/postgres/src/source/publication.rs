//! Creates, checks and drops the publication of a source. It tells the server which table to stream.
//!
//! PostgreSQL refuses each `UPDATE` and `DELETE` on a published table that has no replica identity, or whose identity has a
//! column that a publication lacks. A source must never cause that, so it gives up its stream instead.

use lovebird_feeds::sources::{Lost, SourceError};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::position::TablePosition;
use super::server::Server;
use super::table::Table;

/// PostgreSQL's limit for all names.
pub(super) const NAME_BYTES_MAX: usize = 63;

/// Version 14 has no columns for filters and lists.
const VERSION: &str = "
    SELECT p.xmin || '/' || r.oid FROM pg_publication p JOIN pg_publication_rel r ON prpubid = p.oid
    WHERE pubname = $1 AND prrelid = $2 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot
        AND to_jsonb(r) ->> 'prqual' IS NULL AND to_jsonb(r) ->> 'prattrs' IS NULL";

/// Why the publication blocks the table's updates and deletes, or NULL. Only version 18 and later have `pubgencols`.
const BLOCKAGE: &str = "
    SELECT CASE
        WHEN relreplident <> 'f' AND indkey IS NULL THEN 'the table has no replica identity'
        ELSE (
            SELECT format('it lacks the generated column %I', attname) FROM pg_attribute
            WHERE attrelid = c.oid AND NOT attisdropped AND (relreplident = 'f' OR attnum = ANY (indkey))
                AND attgenerated <> '' AND attgenerated::text <> to_jsonb(p) ->> 'pubgencols' LIMIT 1)
        END
    FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid JOIN pg_class c ON c.oid = prrelid
        LEFT JOIN pg_index ON indrelid = c.oid
            AND CASE relreplident WHEN 'd' THEN indisprimary AND indimmediate WHEN 'i' THEN indisreplident END
    WHERE pubname = $1 AND prrelid = $2 AND (pubupdate OR pubdelete)";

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
            server.client.batch_execute(&create).await.map_err(|error| match error.code() {
                Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                    format!("{} may not publish the table: let an administrator run `{create}`", server.user)
                        .into()
                }
                _ => SourceError::from(error),
            })?;
        }
        self.version(server, table).await?.ok_or_else(|| {
            let name = &self.name;
            format!("the publication {name} leaves out changes of the table: run `DROP PUBLICATION {name}; {create}`").into()
        })
    }

    /// Fails if the publication blocks the application's writes. If the source may, it first takes the table out of it.
    pub(super) async fn withdraw_if_harmful(
        &self,
        server: &Server,
        table: &Table,
        position: Option<&TablePosition>,
    ) -> Result<(), SourceError> {
        let client = &server.client;
        let row =
            client.query_typed_opt(BLOCKAGE, &[(&self.name, Type::TEXT), (&table.oid, Type::OID)]).await?;
        let Some(row) = row else { return Ok(()) };
        let Some(cause) = row.try_get::<_, Option<String>>(0)? else { return Ok(()) };
        let harm = format!(
            "the publication {} has made PostgreSQL refuse each UPDATE and DELETE on {}, because {cause}",
            self.name, table.name
        );
        let withdraw = format!("ALTER PUBLICATION {} DROP TABLE ONLY {}", self.name, table.name);
        if position.is_some_and(|position| position.owns_publication) {
            match client.batch_execute(&withdraw).await {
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
