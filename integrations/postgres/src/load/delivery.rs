//! The sink of a load: it extends the table, checks that the table can be trusted, and writes a batch.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::try_join;
use lovebird_columns::{Column, Identity, Item, Layout, Proof, Table};
use lovebird_core::ports::runtime::Instant;
use lovebird_feeds::{Batch, Cursor, Sink, SinkError, SinkFailure, SourceId};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error};

use super::hazards;
use super::statements::Statements;
use crate::Postgres;
use crate::cursors::{Step, query, try_query};
use crate::failures::of_server;
use crate::sink::Connection;

/// The size limit for the SQL that an error suggests. A feed truncates its error after 1,000 characters.
const ADVICE_BYTES_MAX: usize = 700;

/// Limits the wait of an `ALTER TABLE` for its lock, because all new queries of the table wait behind it.
const BRIEF_LOCK: &str = "SET LOCAL lock_timeout = '500ms'";

/// The search for the values of a new property may read the whole table, and must end before the feed's own timeout.
const BEGIN_SEARCH: &str = "BEGIN; SET LOCAL statement_timeout = '20s'";

/// The pause after an attempt that has not got its lock.
const LOCK_PAUSE: Duration = Duration::from_secs(3);

/// A running load looks for hazards in the catalog at this interval.
const HAZARDS_INTERVAL: Duration = Duration::from_secs(5);

const COLUMNS: &str = "SELECT attname::text, format_type(atttypid, atttypmod), attnotnull,
        (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE atthasdef AND adrelid = attrelid AND adnum = attnum),
        attgenerated <> '' OR attidentity <> '' OR (atthasdef AND pg_get_serial_sequence($1, attname) IS NOT NULL),
        attrelid::text
    FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";

/// Stores the note of a [`Proof`], followed by the id of the writing transaction. A restore writes the row again in another transaction, so
/// `READ_PROOF` detects it by comparing that id with the row's `xmin`.
const WRITE_PROOF: &str = "INSERT INTO lovebird_cursors (source, cursor)
    VALUES ($1, $2 || ' by ' || txid_current() % 4294967296) ON CONFLICT (source) DO UPDATE SET cursor = excluded.cursor";
const READ_PROOF: &str = "SELECT cursor, cursor NOT LIKE '% by ' || xmin::text, to_regclass($2)::oid::text
    FROM lovebird_cursors WHERE source = $1";

/// Finds feeds that are also named `$2` and write the same table, but under another `cursor_key`. `$1` is the prefix of this feed's own
/// cursors. The table is recognized by its identity `$3` or its OID `$4`. Returns the prefix of their cursors: `FEED/` or `KEY:FEED/`.
const NAMESAKES: &str =
    "SELECT rtrim(other.source, '0123456789') FROM lovebird_cursors other JOIN lovebird_cursors note
        ON (note.source = 'table of ' || other.source AND note.cursor = $3 AND $3 <> '')
        OR (note.source = 'last row of ' || other.source AND split_part(note.cursor, ' ', 1) = $4)
    WHERE NOT starts_with(other.source, $1) AND strpos(':' || other.source, ':' || $2 || '/') > 0";

pub(super) struct LoadSink {
    sink: Arc<Postgres<()>>,
    table: Table,
    /// When the catalog last had no hazard.
    checked: Arc<Mutex<Option<Instant>>>,
}

/// The table as the catalog has it now. A missing one has no id and no columns.
#[derive(PartialEq)]
struct Target {
    /// The OID. An upgrade, a rewrite and a new name keep it, but a dump does not.
    id: String,
    columns: Vec<Column>,
}

/// The stored note of a source's [`Proof`].
#[derive(Default)]
struct Noted {
    text: Option<String>,
    /// Whether `lovebird_cursors` was restored since. Its dump then has the same age as that of the table.
    is_restored: bool,
    /// The present OID of the table.
    table_id: Option<String>,
}

impl Sink<Item> for LoadSink {
    const CHECK_INTERVAL: Option<Duration> = Postgres::<()>::CHECK_INTERVAL;
    const NEEDS_CLUSTER_NAME: bool = true;

    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        self.sink.cursor(source).await
    }

    async fn deliver(&self, mut batch: Batch<Item>) -> Result<(), SinkError> {
        let connection = self.sink.take().await.map_err(of_server)?;
        let client = &*connection.client;
        let items = std::mem::take(&mut batch.items);
        let feed = self.sink.cursors.feed(&batch.source);
        let shard = batch.source.group();
        let is_start = batch.is_beginning || batch.follows_gap;

        // A large batch takes long to build, so that comes before its transaction. If another task changes the proof's note meanwhile, it
        // also moves the cursor, and this transaction fails.
        let (target, noted) = try_join(self.target(client), self.noted(client, &batch.source)).await?;
        let mut proof = Proof::before(&batch, noted.text.as_deref());
        let target = self.prepare(&connection, target, &batch, &proof).await?;
        let proof_query = proof.query(&self.table, &target.id, &batch).filter(|_| !noted.is_restored);
        if proof_query.is_none()
            && let Some(select) = proof.last_index_query(&self.table, &batch)
            && let Some(row) = query(client, &select, &[batch.source.feed()]).await?.pop()
        {
            proof.set_last_index(row.get(0));
        }
        let rows = self.table.rows(&target.columns, &batch, &proof, items)?;
        let has_deletes = !rows.deleted.is_empty() || batch.is_beginning;
        let new_proof = proof.note_after(&target.id, &batch, &rows);
        let Statements { writes, counts } = Statements::new(&self.table, &target.columns, &batch, rows);

        // The table must have the source's earlier rows.
        let identity = Identity::new(&self.table, &target.columns, &feed, shard);
        let step = Step::of(&batch);
        let parameters = identity.parameters();
        let begin = connection.begin(&self.sink.cursors, &step);
        let ((), identities) = try_join(begin, query(client, Identity::NOTED, &parameters)).await?;
        if batch.after.is_none() {
            self.refuse_namesake(client, &batch.source, &identity, &target).await?;
            self.refuse_rows_of_other_feeds(client, &batch.source).await?;
        }
        let noted_identity: Option<&str> = identities.first().and_then(|row| row.get(0));
        if let Some(note) = identity.check(noted_identity, is_start).map_err(of_server)? {
            client.batch_execute(&note).await.map_err(of_server)?;
        }
        if let Some(select) = proof_query
            && query(client, &select, &[batch.source.feed()]).await?.is_empty()
        {
            return Err(of_server(Proof::failure(&self.table, &feed, shard)));
        }

        let written =
            connection.write(writes, &*batch.progress()).await.map_err(|error| self.explain(error))?;
        if counts.iter().zip(written).any(|(expected, count)| expected.is_some_and(|it| it != count)) {
            self.check_hazards(client).await?;
            return Err(refusal(&hazards::of_ignored_rows(client, &self.table).await?));
        }
        // No count shows that a new policy has hidden a row from its delete.
        if has_deletes {
            self.check_hazards(client).await?;
        }

        // Reads the columns again, because only the writes lock out an `ALTER TABLE`. An earlier one may have made a column round values.
        let key = Proof::key(&feed, shard);
        let note = self.sink.cursors.note(client, WRITE_PROOF, &key, &new_proof);
        let (target_now, ()) = try_join(self.target(client), note).await?;
        if target_now != target {
            return Err(of_server(format!("the table {} has changed during a batch", self.table.name())));
        }
        self.sink.commit(connection).await
    }

    /// If the stored owner or proof is out of date, this delivers the empty batch, which makes the usual checks and renews both.
    async fn verify(&self, batch: Batch<Item>) -> Result<(), SinkError> {
        let check = self.sink.pool.checks.take().await;
        let connection = self.sink.take().await.map_err(of_server)?;
        let client = &*connection.client;
        let step = Step::of(&batch);
        let is_owner_due = self.sink.cursors.is_owner_due(client, &step);
        let (is_owner_due, noted) = try_join(is_owner_due, self.noted(client, &batch.source)).await?;
        let proof = Proof::before(&batch, noted.text.as_deref());
        if self.are_hazards_due() {
            self.check_hazards(client).await?;
        }
        self.sink.give_back(connection);
        drop(check);
        let is_proven = !noted.is_restored && noted.table_id.is_some_and(|id| proof.is_up_to_date(&id));
        let is_proof_due = !is_proven && self.sink.cursors.takes_notes();
        if is_owner_due || is_proof_due { self.deliver(batch).await } else { Ok(()) }
    }
}

impl LoadSink {
    pub(super) fn new(mut sink: Postgres<()>, table: Table) -> LoadSink {
        sink.cursors.table = Some(table.name().to_owned());
        LoadSink { sink: Arc::new(sink), table, checked: Arc::default() }
    }

    /// A sink for the same table, which shares the connections of this one.
    pub(super) fn with_layout(&self, layout: Layout) -> LoadSink {
        LoadSink {
            sink: self.sink.clone(),
            table: self.table.with_layout(layout),
            checked: self.checked.clone(),
        }
    }

    async fn target(&self, client: &Client) -> Result<Target, SinkError> {
        let rows = query(client, COLUMNS, &[self.table.name()]).await?;
        let columns = rows.iter().map(|row| Column {
            name: row.get(0),
            type_name: row.get(1),
            is_required: row.get(2),
            default: row.get(3),
            is_generated: row.get(4),
            is_strict: false,
        });
        Ok(Target { id: rows.first().map(|row| row.get(5)).unwrap_or_default(), columns: columns.collect() })
    }

    async fn noted(&self, client: &Client, source: &SourceId) -> Result<Noted, SinkError> {
        let key = Proof::key(&self.sink.cursors.feed(source), source.group());
        let row = query(client, READ_PROOF, &[&key, self.table.name()]).await?.pop();
        let noted = row.map(|row| Noted { text: row.get(0), is_restored: row.get(1), table_id: row.get(2) });
        Ok(noted.unwrap_or_default())
    }

    /// Makes the table ready for a batch. A new load changes nothing in a table that it refuses.
    async fn prepare(
        &self,
        connection: &Connection,
        target: Target,
        batch: &Batch<Item>,
        proof: &Proof,
    ) -> Result<Target, SinkError> {
        let client = &*connection.client;
        if proof.is_empty() || self.are_hazards_due() {
            self.check_hazards(client).await?;
        }
        let feed = self.sink.cursors.feed(&batch.source);
        let is_start = batch.is_beginning || batch.follows_gap;
        let statements = self.table.migration(&target.columns, &feed, is_start).map_err(of_server)?;
        if statements.is_empty() {
            return Ok(target);
        }
        // A reset writes the stored rows again.
        if !(is_start && batch.after.is_some()) {
            self.refuse_column_with_gaps(client, &target, batch).await?;
        }
        self.migrate(connection, &statements).await?;
        // A table that was just created is checked again, because the database schema that it is in decides whether it is temporary.
        if target.columns.is_empty() {
            self.check_hazards(client).await?;
        }
        self.target(client).await
    }

    /// Fails if a new column would be null in rows that have a value for its field, or if the table is too large to tell.
    async fn refuse_column_with_gaps(
        &self,
        client: &Client,
        target: &Target,
        batch: &Batch<Item>,
    ) -> Result<(), SinkError> {
        for (field, select) in self.table.searches_for_new_fields(&target.columns) {
            client.batch_execute(BEGIN_SEARCH).await.map_err(of_server)?;
            match try_query(client, &select, &[field]).await {
                Ok(rows) if rows.is_empty() => client.batch_execute("COMMIT").await.map_err(of_server)?,
                Err(error) if error.code() != Some(&SqlState::QUERY_CANCELED) => {
                    return Err(of_server(error));
                }
                _ => return Err(of_server(self.table.column_with_gaps(field, batch.source.feed()))),
            }
            batch.progress()();
        }
        Ok(())
    }

    /// Adds what the table lacks. This is a transaction of its own, so that the exclusive lock is short, and so that a new column already
    /// exists when an error about a value that does not fit suggests altering it.
    async fn migrate(&self, connection: &Connection, statements: &[String]) -> Result<(), SinkError> {
        match connection.change_schema(&format!("{BRIEF_LOCK}; {}", statements.join("; "))).await {
            Ok(()) => Ok(()),
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Err(of_server(format!(
                "the role may not create or alter its table. Let an owner run `{}`. The role needs SELECT, INSERT, \
                 UPDATE and DELETE on that table",
                first_statements(statements)
            ))),
            Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                let reason = format!(
                    "the table {} needs a new column, but is in use by a long transaction or a vacuum. The feed goes \
                     on when that has ended",
                    self.table.name()
                );
                Err(SinkFailure::try_after(LOCK_PAUSE, reason).into())
            }
            Err(error) => Err(of_server(error)),
        }
    }

    /// Fails if a feed of the same name writes this table under another `cursor_key`. A row names its feed but not that key, so such feeds
    /// cannot share a table.
    async fn refuse_namesake(
        &self,
        client: &Client,
        source: &SourceId,
        identity: &Identity<'_>,
        target: &Target,
    ) -> Result<(), SinkError> {
        let own = format!("{}/", self.sink.cursors.feed(source));
        let [.., present] = identity.parameters();
        let namesakes = query(client, NAMESAKES, &[&own, source.feed(), present, &target.id]).await?;
        let Some(other) = namesakes.first().map(|row| row.get::<_, &str>(0)) else { return Ok(()) };
        Err(of_server(format!(
            "the feed with the cursors {other}* has the same name and the same table {}. If that is this feed, its \
             cursor_key has been added, changed or removed: undo that change. If it is the feed of another cluster, give \
             this load another table. If that cluster is gone, run `DELETE FROM lovebird_cursors WHERE \
             starts_with(source, '{}')`",
            self.table.name(),
            other.replace('\'', "''")
        )))
    }

    async fn refuse_rows_of_other_feeds(&self, client: &Client, source: &SourceId) -> Result<(), SinkError> {
        if !self.table.is_for_one_feed() {
            return Ok(());
        }
        let table = self.table.name();
        // The rows that the table had before any load have the column's default, which has a `~`. No feed's name has one.
        let select =
            format!("SELECT _feed FROM {table} WHERE _feed <> $1 AND strpos(_feed, '~') = 0 LIMIT 1");
        let others = query(client, &select, &[source.feed()]).await?;
        let Some(other) = others.first().map(|row| row.get::<_, &str>(0)) else { return Ok(()) };
        Err(of_server(format!(
            "the table {table} has rows of the load {other}, so a key could have two rows. Give this load another table. Or \
             remove that load, and run `DELETE FROM {table} WHERE _feed = '{}'`",
            other.replace('\'', "''")
        )))
    }

    fn checked(&self) -> MutexGuard<'_, Option<Instant>> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn are_hazards_due(&self) -> bool {
        self.checked().is_none_or(|checked| checked.until(Instant::now()) >= HAZARDS_INTERVAL)
    }

    async fn check_hazards(&self, client: &Client) -> Result<(), SinkError> {
        let hazard = hazards::first_in_catalog(client, &self.table).await?;
        *self.checked() = hazard.is_none().then(Instant::now);
        hazard.map_or(Ok(()), |hazard| Err(refusal(&hazard)))
    }

    /// Adds a remedy to an error of the writes.
    fn explain(&self, error: SinkError) -> SinkError {
        let cause = error.downcast_ref::<Error>().or_else(|| error.source()?.downcast_ref());
        let Some(cause) = cause.and_then(Error::as_db_error) else { return error };
        // A copy of the table has all columns, but may lack the index.
        if *cause.code() == SqlState::INVALID_COLUMN_REFERENCE {
            return of_server(format!(
                "the table lacks its unique index: run `{}`",
                self.table.create_index()
            ));
        }
        if *cause.code() == SqlState::UNTRANSLATABLE_CHARACTER {
            let reason = format!(
                "the database's encoding lacks a character of the record, or U+FDD0, which stands for NUL: {}. Restore a \
                 dump of the whole database into one that was created with ENCODING 'UTF8', and the load goes on there",
                cause.message()
            );
            return SinkFailure::bad_record(reason).into();
        }
        error
    }
}

fn refusal(hazard: &str) -> SinkError {
    of_server(format!("the load waits, because it could lose rows: {hazard}"))
}

/// As many whole statements as an error can show. Once they have run, the next error shows the next ones.
fn first_statements(statements: &[String]) -> String {
    let mut shown = statements[0].clone();
    for statement in &statements[1..] {
        if shown.len() + statement.len() > ADVICE_BYTES_MAX {
            break;
        }
        shown = format!("{shown}; {statement}");
    }
    shown
}
