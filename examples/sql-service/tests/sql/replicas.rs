//! Three stores that get the same calls, and differ in all that real replicas can differ in.

use std::fmt::Debug;
use std::time::{Duration, UNIX_EPOCH};

use lovebird::store::{CallEnd, Store};
use lovebird::{Context, DiskStateMachine};
use lovebird_sqlite::{SqliteStore, Transaction};
use sql_service::{Command, Database, Outcome, Request, Statement, Value};
use tempfile::TempDir;

/// Its time is 2001-09-09 01:46:40.250.
pub fn context(index: u64) -> Context {
    Context::for_test(index, UNIX_EPOCH + Duration::from_millis(1_000_000_000_250))
        .with_version(Database::VERSION)
}

pub struct Replica {
    pub store: SqliteStore,
    pub folder: TempDir,
}

impl Replica {
    pub fn new() -> Self {
        // Hundreds of restarts sync faster in memory.
        Self::open(TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap())
    }

    pub fn open(folder: TempDir) -> Self {
        Replica { store: SqliteStore::open(folder.path()).unwrap(), folder }
    }

    pub fn close(self) -> TempDir {
        self.folder
    }

    pub fn write(&self, sql: &str) {
        self.call(1, 0, &|transaction| transaction.execute_batch(sql).unwrap());
    }

    fn call<T>(&self, index: u64, note_bytes: usize, work: &dyn Fn(&mut Transaction) -> T) -> (T, CallEnd) {
        let mut transaction = self.store.begin().unwrap();
        SqliteStore::put_note(&mut transaction, index, &vec![0; note_bytes]).unwrap();
        let (result, end) = call(&mut transaction, index, work);
        if end == CallEnd::Kept {
            self.store.commit(transaction).unwrap();
        }
        (result, end)
    }

    /// Begins a transaction with one call.
    pub fn begin(&self, context: &Context) -> Transaction {
        let mut transaction = self.store.begin().unwrap();
        SqliteStore::begin_call(&mut transaction, context).unwrap();
        transaction
    }

    pub fn describe(&self) -> String {
        let mut text = Vec::new();
        SqliteStore::describe(&self.store.view().unwrap(), &mut text).unwrap();
        String::from_utf8(text).unwrap()
    }
}

fn call<T>(transaction: &mut Transaction, index: u64, work: &dyn Fn(&mut Transaction) -> T) -> (T, CallEnd) {
    SqliteStore::begin_call(transaction, &context(index)).unwrap();
    (work(transaction), SqliteStore::end_call(transaction).unwrap())
}

type Repeat = Box<dyn Fn(&mut Transaction)>;

pub struct Replicas {
    index: u64,
    /// Commits each call, with a large note.
    pub steady: Replica,
    /// Restarts before each call.
    restarting: Option<Replica>,
    batch: Option<Transaction>,
    batched_calls: Vec<Repeat>,
    /// Commits only after a rollback, and at the end.
    batching: Replica,
}

impl Replicas {
    pub fn with(schema: &str) -> Self {
        let (steady, restarting, batching) = (Replica::new(), Some(Replica::new()), Replica::new());
        let mut replicas =
            Replicas { index: 0, steady, restarting, batch: None, batched_calls: Vec::new(), batching };
        if !schema.is_empty() {
            replicas.ok(schema);
        }
        replicas
    }

    /// Returns the result on which all replicas agree.
    #[track_caller]
    pub fn call<T: Debug + PartialEq>(&mut self, work: impl Fn(&mut Transaction) -> T + 'static) -> T {
        self.index += 1;
        let (index, store) = (self.index, &self.batching.store);
        let expected = self.steady.call(index, 9000, &work);
        let restarted = Replica::open(self.restarting.take().unwrap().close());
        assert_eq!(self.restarting.insert(restarted).call(index, 0, &work), expected, "after a restart");
        assert_eq!(
            call(self.batch.get_or_insert_with(|| store.begin().unwrap()), index, &work),
            expected,
            "in a batch"
        );
        if expected.1 == CallEnd::Kept {
            self.batched_calls.push(Box::new(move |transaction| {
                assert_eq!(call(transaction, index, &work).1, CallEnd::Kept)
            }));
        } else {
            self.batch = None;
            let mut transaction = store.begin().unwrap();
            self.batched_calls.drain(..).for_each(|repeat| repeat(&mut transaction));
            store.commit(transaction).unwrap();
        }
        expected.0
    }

    #[track_caller]
    pub fn apply(&mut self, command: Command) -> Vec<String> {
        self.call(move |transaction| Database.apply(transaction, &context(0), command.clone()).unwrap())
            .iter()
            .map(show)
            .collect()
    }

    #[track_caller]
    pub fn request(&mut self, statements: &[&str], transaction: bool) -> Vec<String> {
        self.apply(Command::Run(Request::new(
            statements.iter().map(|&sql| Statement::new(sql, [])).collect(),
            transaction,
        )))
    }

    #[track_caller]
    pub fn ok(&mut self, sql: &str) -> String {
        let result = self.request(&[sql], false).remove(0);
        assert!(!result.starts_with("error"), "{sql}: {result}");
        result
    }

    /// The statement must fail for this reason, and change nothing.
    #[track_caller]
    pub fn refuses(&mut self, sql: &str, reason: &str) {
        let before = self.steady.describe();
        let result = self.request(&[sql], false).remove(0);
        assert!(result.starts_with("error") && result.contains(reason), "{sql:.200}: {result}");
        assert_eq!(self.steady.describe(), before, "{sql}");
    }

    #[track_caller]
    pub fn query(&self, sql: &str) -> String {
        let [steady, restarted] = [&self.steady, self.restarting.as_ref().unwrap()].map(|replica| {
            let (mut view, context) = (replica.store.view().unwrap(), context(self.index));
            SqliteStore::begin_query(&mut view, &context).unwrap();
            let answer = Database.query(&view, &context, Statement::new(sql, []).into()).unwrap();
            SqliteStore::end_query(&mut view).unwrap();
            show(&answer[0])
        });
        assert_eq!(steady, restarted, "{sql}");
        steady
    }
}

impl Drop for Replicas {
    /// Each test ends with equal and healthy stores.
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        if let Some(batch) = self.batch.take() {
            self.batching.store.commit(batch).unwrap();
        }
        assert_eq!(self.batching.describe(), self.steady.describe());
        assert_eq!(self.restarting.as_ref().unwrap().describe(), self.steady.describe());
        self.steady.store.check().unwrap();
        self.steady.store.export(self.steady.store.view().unwrap(), &mut std::io::sink()).unwrap();
    }
}

fn show(outcome: &Outcome) -> String {
    let value = |value: &Value| match value {
        Value::Integer(number) => number.to_string(),
        Value::Text(text) => text.clone(),
        other => format!("{other:?}"),
    };
    match outcome {
        Outcome::Changed { rowid, rows } => format!("{rows} rows, id {rowid}"),
        Outcome::Rows(rows) => rows
            .values
            .iter()
            .map(|row| row.iter().map(value).collect::<Vec<_>>().join("|"))
            .collect::<Vec<_>>()
            .join("; "),
        Outcome::Error(text) => format!("error: {text}"),
    }
}
