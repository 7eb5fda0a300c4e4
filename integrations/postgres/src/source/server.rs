//! A connection for SQL, and what a source asks of the server as a whole.

use lovebird_core::ports::secret::Secret;
use lovebird_feeds::sources::SourceError;
use tokio_postgres::Client;
use tokio_postgres::types::{PgLsn, Type};

use super::hosting::Hosting;
use super::position::{Lsn, Marker};
use crate::connect::{Database, NO_POOL, Route};

/// These settings decide the text of values. The copy and the stream must agree on them.
pub(super) const TEXT_FORMS: [(&str, &str); 5] = [
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("IntervalStyle", "iso_8601"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
];

/// A marker must be durable. A frozen node must not keep its snapshot and its lock.
const SETTINGS: [(&str, &str); 7] = [
    ("synchronous_commit", "local"),
    ("row_security", "off"),
    ("statement_timeout", "25s"),
    ("default_transaction_read_only", "off"),
    ("idle_in_transaction_session_timeout", "2min"),
    // The planner overestimates the recursive queries of the catalog, and would compile them for each check.
    ("jit", "off"),
    // No other timeout ends a process of the server that waits to send.
    ("tcp_user_timeout", "2min"),
];

/// `transaction_timeout` would end a long copy, and the stream within each large transaction. A login cannot name these
/// settings, because older servers lack them.
pub(super) const LIFT_TIMEOUTS: &str = "
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('transaction_timeout', 'idle_session_timeout')";

/// The `application_name` of the stream, by which the server chooses its synchronous standbys.
pub(super) const STREAM_NAME: &str = "lovebird_source";

/// Tells one running server from all others, also from its standbys.
pub(super) const STARTED_AT: &str = "extract(epoch FROM pg_postmaster_start_time())::text";

/// The first slot in `synchronized_standby_slots` that no standby uses.
const ABSENT_STANDBY: &str = "
    SELECT name FROM regexp_split_to_table(lower(current_setting('synchronized_standby_slots')), '[^a-z0-9_]+') name
    WHERE name <> '' AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = name AND active) LIMIT 1";

/// `pgoutput` sends markers from this version on.
const VERSION_MIN: i32 = 14_00_00;

/// From this version on, standbys can synchronize logical slots, and `pg_upgrade` carries them over.
const LASTING_SLOTS_VERSION: i32 = 17_00_00;

/// From this version on, a publication can have stored generated columns.
const GENERATED_COLUMNS_VERSION: i32 = 18_00_00;

pub(super) struct Server {
    pub(super) client: Client,
    version: i32,
    pub(super) user: String,
    pub(super) database: String,
    /// Whether the database has the encoding `SQL_ASCII`, in which a text may have any bytes.
    pub(super) has_unchecked_texts: bool,
    pub(super) route: Route,
    /// The `options` of the connection string, without those of the source.
    pub(super) options: String,
    /// The result of [`STARTED_AT`].
    started_at: String,
}

impl Server {
    /// Connects to the primary.
    pub(super) async fn connect(config: &Secret) -> Result<Server, SourceError> {
        // The settings are part of the login. Behind a pool, a `SET` would change the sessions of other programs.
        let mut database = Database::parse(config)?;
        let options = database.config.get_options().unwrap_or_default().to_owned();
        let mut all = options.clone();
        all.extend(TEXT_FORMS.iter().chain(&SETTINGS).map(|(name, value)| format!(" -c {name}={value}")));
        database.config.options(all);
        let connection = database.connect(None).await?;
        let sql = format!(
            "SELECT session_user, current_database(), current_setting('server_version_num')::int, {STARTED_AT},
                current_setting('server_encoding') = 'SQL_ASCII'
            FROM pg_settings WHERE name = 'row_security' AND source = 'client'"
        );
        let row = connection.client.query_typed(&sql, &[]).await?.pop().ok_or(NO_POOL)?;
        connection.client.batch_execute(LIFT_TIMEOUTS).await?;
        Ok(Server {
            client: connection.client,
            route: connection.route,
            options,
            user: row.try_get(0)?,
            database: row.try_get(1)?,
            version: row.try_get(2)?,
            started_at: row.try_get(3)?,
            has_unchecked_texts: row.try_get(4)?,
        })
    }

    /// Behind a proxy, one address can lead to several servers.
    pub(super) fn check_is_same(&self, started_at: &str) -> Result<(), SourceError> {
        if started_at == self.started_at {
            return Ok(());
        }
        Err(format!(
            "two connections to {} have reached different servers. Unless PostgreSQL has just restarted or switched \
             over, give the source an address that leads only to the primary",
            self.route.endpoint
        )
        .into())
    }

    pub(super) fn has_lasting_slots(&self) -> bool {
        self.version >= LASTING_SLOTS_VERSION
    }

    /// Such a server also counts all generated columns as part of `REPLICA IDENTITY FULL`.
    pub(super) fn publishes_generated_columns(&self) -> bool {
        self.version >= GENERATED_COLUMNS_VERSION
    }

    pub(super) async fn check(&self) -> Result<(), SourceError> {
        let sql = "SELECT current_setting('wal_level'), current_setting('synchronous_standby_names')";
        let row = self.client.query_typed_one(sql, &[]).await?;
        if self.version < VERSION_MIN {
            return Err("a source needs PostgreSQL 14 or later: upgrade the server".into());
        }
        let wal_level: &str = row.try_get(0)?;
        if wal_level != "logical" {
            let remedy = Hosting::of(self).await?.way_to_logical_wal();
            return Err(format!("PostgreSQL's wal_level is {wal_level}: {remedy}").into());
        }
        let standbys: &str = row.try_get(1)?;
        if standbys.contains('*') || standbys.to_lowercase().contains(STREAM_NAME) {
            return Err("PostgreSQL would count the source as a synchronous standby, and acknowledge commits that no \
                        replica has: list only the real standbys in synchronous_standby_names, and no *".into());
        }
        Ok(())
    }

    /// PostgreSQL streams from a failover slot only what all synchronized standbys have, and waits without a word.
    pub(super) async fn check_standbys(&self) -> Result<(), SourceError> {
        let Some(row) = self.client.query_typed_opt(ABSENT_STANDBY, &[]).await? else { return Ok(()) };
        let slot: &str = row.try_get(0)?;
        Err(format!(
            "PostgreSQL holds back all changes until the standby with the slot {slot} has them: start that standby, or \
             take its slot out of synchronized_standby_slots"
        )
        .into())
    }

    /// Whether a process of the server exists, and does not wait for its client or for work.
    pub(super) async fn is_busy(&self, process: i32) -> Result<bool, SourceError> {
        let sql = "SELECT FROM pg_stat_activity WHERE pid = $1 AND coalesce(wait_event_type, '') NOT IN ('Client', 'Activity')";
        Ok(self.client.query_typed_opt(sql, &[(&process, Type::INT4)]).await?.is_some())
    }

    /// Whether the server has ended this connection. Just after a failed query, the client may not know that yet.
    pub(super) async fn has_hung_up(&self) -> bool {
        self.client.batch_execute("").await.is_err()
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
