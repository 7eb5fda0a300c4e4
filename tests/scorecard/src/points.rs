//! Loyalty points in shards, which a reshape moves from memory to SQLite. The two forms have different encodings.
//!
//! Its mistakes show only in that move, or after a skip at a risk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::check::{HasState, Need, Rng, Workload};
use lovebird::reshape::MemorySnapshot;
use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, Keyed, OnDisk, StateMachine};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use serde::{Deserialize, Serialize};

const NAMES: [&str; 4] = ["ada", "bob", "cyd", "dan"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// `import_snapshot` leaves the likes out.
    ImportDropsField,
    /// `import_snapshot` leaves the bonuses out that are not due yet.
    ImportDropsTimers,
    /// The workload offers to undo a command on which later replies depend.
    UndoableChangesReplies,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Command {
    name: String,
    action: Action,
}

#[derive(Serialize, Deserialize)]
enum Action {
    /// Replies with the new number of points.
    Earn(i64),
    /// Gives one point after so many milliseconds.
    Bonus(i64),
    /// Only queries show the likes. The comment is not kept.
    Like { comment: String },
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        self.name.as_bytes()
    }
}

/// The points and the likes of a member.
type Standing = (i64, i64);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct InMemory {
    members: BTreeMap<String, Standing>,
    /// When each bonus is due, the log index of its command, and its member.
    bonuses: BTreeSet<(i64, u64, String)>,
}

fn millis_of(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

fn time_of(millis: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis as u64)
}

impl StateMachine for InMemory {
    type Command = Command;
    type Reply = Option<i64>;
    type Query = String;
    type Answer = Standing;
    type Snapshot = InMemory;

    fn apply(&mut self, context: &Context, Command { name, action }: Command) -> Option<i64> {
        let (points, likes) = self.members.entry(name.clone()).or_default();
        match action {
            Action::Earn(earned) => {
                *points += earned;
                return Some(*points);
            }
            Action::Bonus(delay) => {
                _ = self.bonuses.insert((millis_of(context.time()) + delay, context.index(), name))
            }
            Action::Like { .. } => *likes += 1,
        }
        None
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.bonuses.first().map(|(due, ..)| time_of(*due))
    }

    fn wake(&mut self, context: &Context) {
        for (.., name) in self.bonuses.extract_if(.., |(due, ..)| *due <= millis_of(context.time())) {
            self.members.entry(name).or_default().0 += 1;
        }
    }

    fn query(&self, _: &Context, name: String) -> Standing {
        self.members.get(&name).copied().unwrap_or_default()
    }

    fn snapshot(&self, _version: u32) -> InMemory {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: InMemory) {
        *self = snapshot;
    }
}

struct OnSqlite(Mistake);

/// Returns the new number of points.
fn add(db: &Transaction, name: &str, (points, likes): Standing) -> Result<i64> {
    let upsert = "INSERT INTO members VALUES (?1, ?2, ?3) \
                  ON CONFLICT DO UPDATE SET points = points + ?2, likes = likes + ?3 RETURNING points";
    Ok(db.query_row(upsert, (name, points, likes), |row| row.get(0))?)
}

fn add_bonus(db: &Transaction, due: i64, name: &str) -> Result<()> {
    db.execute("INSERT INTO bonuses VALUES (?1, ?2)", (due, name))?;
    Ok(())
}

impl DiskStateMachine for OnSqlite {
    type Store = SqliteStore;
    type Command = Command;
    type Reply = Option<i64>;
    type Query = String;
    type Answer = Standing;

    fn migrate(&self, db: &mut Transaction, _version: u32) -> Result<()> {
        Ok(db.execute_batch(
            "CREATE TABLE members (name TEXT PRIMARY KEY, points INTEGER NOT NULL, likes INTEGER NOT NULL);
             CREATE TABLE bonuses (due INTEGER NOT NULL, name TEXT NOT NULL);",
        )?)
    }

    fn import_snapshot(&self, db: &mut Transaction, snapshot: MemorySnapshot<'_>) -> Result<()> {
        let InMemory { members, bonuses } = snapshot.read()?;
        for (name, (points, likes)) in members {
            add(db, &name, (points, if self.0 == Mistake::ImportDropsField { 0 } else { likes }))?;
        }
        let mut bonuses = bonuses.iter().filter(|_| self.0 != Mistake::ImportDropsTimers);
        bonuses.try_for_each(|(due, _, name)| add_bonus(db, *due, name))
    }

    fn apply(
        &self,
        db: &mut Transaction,
        context: &Context,
        Command { name, action }: Command,
    ) -> Result<Option<i64>> {
        match action {
            Action::Earn(earned) => return add(db, &name, (earned, 0)).map(Some),
            Action::Bonus(delay) => {
                add(db, &name, (0, 0))?;
                add_bonus(db, millis_of(context.time()) + delay, &name)?;
            }
            Action::Like { .. } => _ = add(db, &name, (0, 1))?,
        }
        Ok(None)
    }

    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        let due: Option<i64> = db.query_row("SELECT min(due) FROM bonuses", [], |row| row.get(0))?;
        Ok(due.map(time_of))
    }

    fn wake(&self, db: &mut Transaction, context: &Context) -> Result<()> {
        let now = [millis_of(context.time())];
        db.execute(
            "UPDATE members SET points = points + (SELECT count(*) FROM bonuses WHERE due <= ?1 AND name = members.name)",
            now,
        )?;
        db.execute("DELETE FROM bonuses WHERE due <= ?1", now)?;
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, name: String) -> Result<Standing> {
        let select = "SELECT coalesce(sum(points), 0), coalesce(sum(likes), 0) FROM members WHERE name = ?1";
        Ok(db.query_row(select, [name], |row| Ok((row.get(0)?, row.get(1)?)))?)
    }
}

fn any_name(rng: &mut Rng) -> String {
    rng.one_of(&NAMES).to_string()
}

fn like(comment_bytes: usize) -> Action {
    Action::Like { comment: "!".repeat(comment_bytes) }
}

/// It has no invariant, so the simulator must notice each mistake by itself.
fn in_shards<S>(mistake: Mistake, make: impl Fn() -> S + Send + Sync + 'static) -> Workload<S>
where
    S: HasState<Proposal = Command, Query = String>,
{
    Workload::groups("points", 2, move |_| make())
        .commands(|rng| {
            let action = match rng.below(4) {
                0 => Action::Bonus(*rng.one_of(&[500, 3_000, 600_000])),
                1 => like(0),
                _ => Action::Earn(rng.between(1, 9) as i64),
            };
            Command { name: any_name(rng), action }
        })
        .commands_for_incidents(move |need, rng| {
            let action = match need {
                Need::Undoable if mistake == Mistake::UndoableChangesReplies => Action::Earn(100),
                Need::Undoable => like(1),
                Need::LargeCommand(bytes) => like(bytes),
                _ => return None,
            };
            Some(Command { name: any_name(rng), action })
        })
        .queries(any_name)
}

pub(crate) fn workload(mistake: Mistake) -> Workload<InMemory> {
    let on_sqlite = in_shards(mistake, move || OnDisk::new(OnSqlite(mistake)));
    in_shards(mistake, InMemory::default).reshaped_to(on_sqlite).all_incidents()
}
