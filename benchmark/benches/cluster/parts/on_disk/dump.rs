//! One replica of `sql-service` and plain SQLite run the same dumps. Each table has an index and a row.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use lovebird::store::Store;
use lovebird::{Context, DiskStateMachine};
use lovebird_benchmark::{Goal, Spread, Table, duration, times};
use lovebird_sqlite::{SqliteStore, rusqlite};
use serde_json::json;
use sql_service::{Command, Database, Statement};

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

const GROWTH_MAX: f64 = 1.5;

type Load = fn(&Path, &str) -> Outcome<Duration>;

const SIDES: [(&str, Load); 2] = [("sql-service", in_service), ("plain SQLite", in_plain_sqlite)];

pub(super) fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    fs::create_dir_all(dir)?;
    let few = scale.on_disk.dump_tables;
    let mut seconds: [[Vec<f64>; 2]; 2] = Default::default();
    for _ in 0..scale.rounds {
        for ((_, load), of_side) in SIDES.iter().zip(&mut seconds) {
            for (tables, rounds) in [few, 10 * few].into_iter().zip(of_side) {
                rounds.push(load(tempfile::tempdir_in(dir)?.path(), &dump(tables))?.as_secs_f64());
            }
        }
    }
    let medians = seconds.each_ref().map(|side| side.each_ref().map(|rounds| Spread::of(rounds).median));
    let mut table =
        Table::new(format!("dumps of {few} and of {} tables", 10 * few), &["what", "few", "many"]);
    for ((name, _), sizes) in SIDES.iter().zip(medians) {
        table.row(
            [(*name).to_owned()].into_iter().chain(sizes.map(|it| duration(Duration::from_secs_f64(it)))),
        );
    }
    let [ours, plain] = medians.map(|[few, many]| many / few);
    let goal = Goal {
        figure: "growth of a dump with ten times the tables".to_owned(),
        goal: format!("at most {} of that in plain SQLite", times(GROWTH_MAX)),
        measured: format!("{} ({} to {})", times(ours / plain), times(ours), times(plain)),
        met: ours <= GROWTH_MAX * plain,
    };
    Ok(Part { name: "dump", tables: vec![table], goals: vec![goal], figures: json!(seconds) })
}

fn dump(tables: u32) -> String {
    let table = |n| {
        format!(
            "CREATE TABLE t{n} (id INTEGER PRIMARY KEY, a text, b text); INSERT INTO t{n} VALUES (1, 'a', 'b');
            CREATE INDEX i{n} ON t{n} (a);"
        )
    };
    format!("PRAGMA foreign_keys=OFF; BEGIN; {} COMMIT;", (0..tables).map(table).collect::<String>())
}

fn in_service(dir: &Path, dump: &str) -> Outcome<Duration> {
    let store = SqliteStore::open(dir)?;
    let context = Context::for_test(1, UNIX_EPOCH).with_version(Database::VERSION);
    let begun = Instant::now();
    let mut transaction = store.begin()?;
    SqliteStore::begin_call(&mut transaction, &context)?;
    let reply = Database.apply(&mut transaction, &context, Command::Run(Statement::new(dump, []).into()));
    if !matches!(reply.as_deref(), Ok([sql_service::Outcome::Changed { .. }])) {
        return Err(format!("the dump has failed: {reply:?}").into());
    }
    SqliteStore::end_call(&mut transaction)?;
    store.commit(transaction)?;
    Ok(begun.elapsed())
}

/// The store does not sync a commit either: its log has done that.
fn in_plain_sqlite(dir: &Path, dump: &str) -> Outcome<Duration> {
    let connection = rusqlite::Connection::open(dir.join("plain.db"))?;
    connection.execute_batch("PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF")?;
    let begun = Instant::now();
    // With the whole text, SQLite would copy the rest of it for each statement.
    lovebird_sqlite::split_statements(dump).try_for_each(|sql| connection.execute_batch(sql))?;
    Ok(begun.elapsed())
}
