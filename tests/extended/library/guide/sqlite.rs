//! The service of `docs/guide/sqlite.md`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::{Context, DiskStateMachine, OnDisk, store::Result};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use serde::{Deserialize, Serialize};

const TIME_TO_PAY: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
enum Command {
    Reserve { seat: u32, guest: String },
    Pay { seat: u32, guest: String },
}

struct Seats;

impl DiskStateMachine for Seats {
    type Store = SqliteStore;
    type Command = Command;
    /// Whether the command succeeded.
    type Reply = bool;
    type Query = ();
    /// The seats that are taken, with their guests.
    type Answer = Vec<(u32, String)>;

    fn migrate(&self, db: &mut Transaction, version: u32) -> Result<()> {
        if version == 1 {
            db.execute_batch(
                "CREATE TABLE seats (seat INTEGER PRIMARY KEY, guest TEXT NOT NULL, expires_ms INTEGER);
                 CREATE INDEX seats_by_expiry ON seats (expires_ms);",
            )?;
        }
        Ok(())
    }

    fn apply(&self, db: &mut Transaction, context: &Context, command: Command) -> Result<bool> {
        let outcome = match command {
            Command::Reserve { seat, guest } => db.execute(
                "INSERT INTO seats VALUES (?1, ?2, ?3)",
                (seat, guest, unix_ms(context.time() + TIME_TO_PAY)),
            ),
            Command::Pay { seat, guest } => db.execute(
                "UPDATE seats SET expires_ms = NULL WHERE seat = ?1 AND guest = ?2 AND expires_ms > ?3",
                (seat, guest, unix_ms(context.time())),
            ),
        };
        // A taken seat violates the primary key. That is a reply, and not a failed command.
        Ok(outcome.is_ok_and(|changed_rows| changed_rows == 1))
    }

    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        let earliest: Option<i64> =
            db.query_row("SELECT min(expires_ms) FROM seats", [], |row| row.get(0))?;
        Ok(earliest.map(|ms| UNIX_EPOCH + Duration::from_millis(ms as u64)))
    }

    fn wake(&self, db: &mut Transaction, context: &Context) -> Result<()> {
        db.execute("DELETE FROM seats WHERE expires_ms <= ?1", [unix_ms(context.time())])?;
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, (): ()) -> Result<Self::Answer> {
        let mut select = db.prepare("SELECT seat, guest FROM seats ORDER BY seat")?;
        let rows = select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
}

fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

fn main() -> std::process::ExitCode {
    lovebird::serve::Server::new(|| OnDisk::new(Seats)).main()
}

#[tokio::test]
async fn only_the_unpaid_reservation_expires() -> Result<()> {
    let cluster = lovebird::testing::Cluster::start(3, || OnDisk::new(Seats)).await;
    let client = cluster.client();
    assert!(client.propose(Command::Reserve { seat: 7, guest: "ada".into() }).await?.reply);
    assert!(client.propose(Command::Pay { seat: 7, guest: "ada".into() }).await?.reply);
    assert!(!client.propose(Command::Reserve { seat: 7, guest: "bob".into() }).await?.reply);
    assert!(client.propose(Command::Reserve { seat: 8, guest: "bob".into() }).await?.reply);

    cluster.advance_time(TIME_TO_PAY).await;
    let taken = client.query((), lovebird::Read::Linearizable).await?.answer;
    assert_eq!(taken, [(7, "ada".to_owned())]);
    cluster.assert_equal_states().await;
    Ok(())
}
