//! Creates, checks and drops the publication of a source. It tells the server which table to stream.

use lovebird_feeds::sources::SourceError;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::server::Server;
use super::table::Table;

/// PostgreSQL's limit for all names.
pub(super) const NAME_BYTES_MAX: usize = 63;

/// Version 14 has no columns for filters and lists.
const VERSION: &str = "
    SELECT p.xmin || '/' || r.oid FROM pg_publication p JOIN pg_publication_rel r ON prpubid = p.oid
    WHERE pubname = $1 AND prrelid = $2 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot
        AND to_jsonb(r) ->> 'prqual' IS NULL AND to_jsonb(r) ->> 'prattrs' IS NULL";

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
        let create = format!("CREATE PUBLICATION {} FOR TABLE ONLY {}", self.name, table.name);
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

    pub(super) async fn drop_if_allowed(&self, server: &Server) -> Result<(), SourceError> {
        match server.client.batch_execute(&format!("DROP PUBLICATION IF EXISTS {}", self.name)).await {
            // An administrator has created it after the source had failed to.
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Ok(()),
            dropped => Ok(dropped?),
        }
    }
}
