//! A connection for SQL, and what a source asks of the server as a whole.

use std::error::Error;

use lovebird_feeds::sources::SourceError;
use tokio_postgres::Client;
use tokio_postgres::types::PgLsn;

use super::position::{Lsn, Marker};
use crate::connect::connect;

/// These settings decide the text of values. The copy and the stream must agree on them.
pub(super) const TEXT_FORMS: [(&str, &str); 5] = [
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "iso_8601"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
];

/// A marker must be durable. A frozen node must not keep its snapshot and its lock.
const SETTINGS: &str =
    "SET synchronous_commit = local; SET row_security = off; SET statement_timeout = '25s';
    SET default_transaction_read_only = off; SET idle_in_transaction_session_timeout = '2min';";

/// `pgoutput` sends markers from this version on.
const VERSION_MIN: i32 = 14_00_00;

pub(super) struct Server {
    pub(super) client: Client,
    pub(super) user: String,
    pub(super) database: String,
}

/// The text of an error with its cause. tokio-postgres itself says only "db error".
pub(super) fn text_of(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

impl Server {
    pub(super) async fn connect(config: &str) -> Result<Server, SourceError> {
        let connected = connect(config.to_owned()).await;
        let client =
            connected.map_err(|error| format!("cannot connect to PostgreSQL: {}", text_of(&*error)))?;
        let forms = TEXT_FORMS.map(|(name, value)| format!("SET {name} = '{value}';"));
        client.batch_execute(&(forms.concat() + SETTINGS)).await?;
        let names = client.query_one("SELECT session_user, current_database()", &[]).await?;
        Ok(Server { client, user: names.try_get(0)?, database: names.try_get(1)? })
    }

    pub(super) async fn check(&self) -> Result<(), SourceError> {
        let sql = "SELECT current_setting('server_version_num')::int, current_setting('wal_level'), pg_is_in_recovery()";
        let row = self.client.query_one(sql, &[]).await?;
        if row.try_get::<_, i32>(0)? < VERSION_MIN {
            return Err("a source needs PostgreSQL 14 or later: upgrade the server".into());
        }
        let wal_level: &str = row.try_get(1)?;
        if wal_level != "logical" {
            let remedy = "run `ALTER SYSTEM SET wal_level = logical`, and restart PostgreSQL";
            return Err(format!("PostgreSQL's wal_level is {wal_level}: {remedy}").into());
        }
        if row.try_get(2)? {
            return Err(
                "this PostgreSQL server is a standby: give the source the address of the primary".into()
            );
        }
        Ok(())
    }

    /// The end of the durable WAL.
    pub(super) async fn wal_end(&self) -> Result<Lsn, SourceError> {
        let row = self.client.query_one("SELECT pg_current_wal_flush_lsn()", &[]).await?;
        Ok(row.try_get::<_, PgLsn>(0)?.into())
    }

    /// Commits a marker, which also makes all earlier commits durable.
    pub(super) async fn write_marker(&self) -> Result<Marker, SourceError> {
        let sql = "SELECT id, pg_logical_emit_message(true, 'lovebird', id) FROM CAST(gen_random_uuid() AS text) id";
        let text = self.client.query_one(sql, &[]).await?.try_get(0)?;
        Ok(Marker { text, before: self.wal_end().await? })
    }
}
