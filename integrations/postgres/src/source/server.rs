//! A connection for SQL, and what a source asks of the server as a whole.

use lovebird_feeds::sources::SourceError;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::PgLsn;

use super::position::{Lsn, Marker};
use crate::connect::{connect_to, parse};

/// These settings decide the text of values. The copy and the stream must agree on them.
pub(super) const TEXT_FORMS: [(&str, &str); 5] = [
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "iso_8601"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
];

/// A marker must be durable. A frozen node must not keep its snapshot and its lock.
const SETTINGS: [(&str, &str); 6] = [
    ("synchronous_commit", "local"),
    ("row_security", "off"),
    ("statement_timeout", "25s"),
    ("default_transaction_read_only", "off"),
    ("idle_in_transaction_session_timeout", "2min"),
    // No other timeout ends a process of the server that waits to send.
    ("tcp_user_timeout", "2min"),
];

/// The `application_name` of the stream, by which the server chooses its synchronous standbys.
pub(super) const STREAM_NAME: &str = "lovebird_source";

const NO_POOL: &str = "connect to PostgreSQL itself, and not to a pool";

/// `pgoutput` sends markers from this version on.
const VERSION_MIN: i32 = 14_00_00;

/// From this version on, a publication can have stored generated columns.
const GENERATED_COLUMNS_VERSION: i32 = 18_00_00;

pub(super) struct Server {
    pub(super) client: Client,
    version: i32,
    pub(super) user: String,
    pub(super) database: String,
}

fn cannot_connect(error: &SourceError) -> String {
    // tokio-postgres itself says only "db error".
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    match error.downcast_ref().and_then(tokio_postgres::Error::code) {
        Some(&SqlState::PROTOCOL_VIOLATION) => format!("{NO_POOL}{cause}"),
        _ => format!("cannot connect to PostgreSQL: {error}{cause}"),
    }
}

impl Server {
    pub(super) async fn connect(config: &str) -> Result<Server, SourceError> {
        // The settings are part of the login. Behind a pool, a `SET` would change the sessions of other programs.
        let (mut config, mode, tls) = parse(config)?;
        let mut options = config.get_options().unwrap_or_default().to_owned();
        options.extend(TEXT_FORMS.iter().chain(&SETTINGS).map(|(name, value)| format!(" -c {name}={value}")));
        config.options(options);
        let client = connect_to(config, mode, tls).await.map_err(|error| cannot_connect(&error))?;

        let sql = "SELECT session_user, current_database(), current_setting('server_version_num')::int
            FROM pg_settings WHERE name = 'row_security' AND source = 'client'";
        let row = client.query_typed(sql, &[]).await?.pop().ok_or(NO_POOL)?;
        Ok(Server { client, user: row.try_get(0)?, database: row.try_get(1)?, version: row.try_get(2)? })
    }

    /// Such a server also counts all generated columns as part of `REPLICA IDENTITY FULL`.
    pub(super) fn publishes_generated_columns(&self) -> bool {
        self.version >= GENERATED_COLUMNS_VERSION
    }

    pub(super) async fn check(&self) -> Result<(), SourceError> {
        let sql = "SELECT current_setting('wal_level'), pg_is_in_recovery(), current_setting('synchronous_standby_names')";
        let row = self.client.query_typed_one(sql, &[]).await?;
        if self.version < VERSION_MIN {
            return Err("a source needs PostgreSQL 14 or later: upgrade the server".into());
        }
        let wal_level: &str = row.try_get(0)?;
        if wal_level != "logical" {
            let remedy = "run `ALTER SYSTEM SET wal_level = logical`, and restart PostgreSQL";
            return Err(format!("PostgreSQL's wal_level is {wal_level}: {remedy}").into());
        }
        if row.try_get(1)? {
            return Err(
                "this PostgreSQL server is a standby: give the source the address of the primary".into()
            );
        }
        let standbys: &str = row.try_get(2)?;
        if standbys.contains('*') || standbys.to_lowercase().contains(STREAM_NAME) {
            return Err("PostgreSQL would count the source as a synchronous standby, and acknowledge commits that no \
                        replica has: list only the real standbys in synchronous_standby_names, and no *".into());
        }
        Ok(())
    }

    /// The end of the durable WAL.
    pub(super) async fn wal_end(&self) -> Result<Lsn, SourceError> {
        let row = self.client.query_typed_one("SELECT pg_current_wal_flush_lsn()", &[]).await?;
        Ok(row.try_get::<_, PgLsn>(0)?.into())
    }

    /// Commits a marker, which also makes all earlier commits durable.
    pub(super) async fn write_marker(&self) -> Result<Marker, SourceError> {
        let sql = "SELECT id, pg_logical_emit_message(true, 'lovebird', id) FROM CAST(gen_random_uuid() AS text) id";
        let text = self.client.query_typed_one(sql, &[]).await?.try_get(0)?;
        Ok(Marker { text, before: self.wal_end().await? })
    }
}
