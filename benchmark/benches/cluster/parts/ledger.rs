//! Transfers between accounts, beside PostgreSQL. All systems get their load from the same code.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use lovebird_benchmark::{Goal, Latencies, Rng, Spread, Table, duration, grouped, times};

use super::goals::{at_least, at_most};
use crate::parts::Part;
use crate::process::{Work, device_written_bytes};
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::ledger::{
    CommandLedger, Ledger, LedgerClient, OPENING_BALANCE, Postgres, SqlLedger, Sums,
};

struct Load {
    label: &'static str,
    callers: usize,
    /// Whether all transfers credit the same account.
    is_hot: bool,
    /// The least rate of `sql-service`, as a multiple of PostgreSQL's.
    rate_goal: Option<f64>,
    /// What a follower of `sql-service` wrote for a transfer in release 0.2.2.
    earlier_bytes: Option<f64>,
}

/// A lone caller never waits for a lock, so a hot account makes no difference to it.
const LOADS: [Load; 3] = [
    Load { label: "1 caller", callers: 1, is_hot: false, rate_goal: Some(1.0), earlier_bytes: Some(31e3) },
    Load { label: "64 callers", callers: 64, is_hot: false, rate_goal: Some(2.2), earlier_bytes: Some(11e3) },
    Load {
        label: "64 callers, one hot account",
        callers: 64,
        is_hot: true,
        rate_goal: None,
        earlier_bytes: None,
    },
];

/// A turn lasts this many slices, so that it includes the stores' commits and syncs.
const SLICES: u32 = 3;

/// The run fails if a turn lasts this much longer than planned.
const OVERRUN_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let dirs = ["sql", "commands", "postgres"].map(|name| dir.join(name));
    let (sql, commands, postgres) = tokio::join!(
        SqlLedger::start(&dirs[0], scale.accounts),
        CommandLedger::start(&dirs[1], scale.accounts),
        Postgres::start(&dirs[2], scale.accounts)
    );
    let mut ledgers =
        vec![CheckedLedger::new(sql?, scale.accounts), CheckedLedger::new(commands?, scale.accounts)];
    ledgers.extend(postgres?.map(|postgres| CheckedLedger::new(postgres, scale.accounts)));

    let mut rates = Table::new(
        format!(
            "the ledger: transfers between {} accounts, {} rounds",
            grouped(scale.accounts.into()),
            scale.rounds
        ),
        &["load", "system", "transfers/s", "min to max", "to PostgreSQL", "p50", "p99"],
    );
    let mut costs = Table::new(
        "the ledger: the cost of a transfer",
        &[
            "load",
            "system",
            "CPU of the leader",
            "CPU of a follower",
            "bytes that a follower writes",
            "bytes to disk per node",
        ],
    );
    let mut goals = Vec::new();
    for load in &LOADS {
        let rows = rounds(&ledgers, load, dir, scale).await?;
        let postgres_rate = rows.get(2).map(|row| row.rate().median);
        for (checked, row) in ledgers.iter().zip(&rows) {
            let head = [load.label.to_owned(), checked.ledger.name()];
            rates.row(head.clone().into_iter().chain(row.rate_cells(postgres_rate)));
            costs.row(head.into_iter().chain(row.cost_cells()));
        }
        goals.extend(goals_of(load, &rows[0], postgres_rate));
    }
    Ok(Part { tables: vec![rates, costs], goals })
}

fn goals_of(load: &Load, sql: &Row, postgres_rate: Option<f64>) -> impl Iterator<Item = Goal> {
    let rate = load.rate_goal.zip(postgres_rate).map(|(ratio, theirs)| {
        at_least(
            &format!("transfers in sql-service, {}", load.label),
            "PostgreSQL",
            ratio,
            sql.rate().median,
            theirs,
        )
    });
    let bytes = load.earlier_bytes.map(|earlier| {
        let figure = format!("bytes that a follower of sql-service writes for a transfer, {}", load.label);
        at_most(&figure, "release 0.2.2", 0.25, [sql.per_transfer(sql.follower_bytes), earlier], grouped)
    });
    rate.into_iter().chain(bytes)
}

/// Returns a row for each ledger, once its sums are checked.
async fn rounds(ledgers: &[CheckedLedger], load: &Load, dir: &Path, scale: &Scale) -> Outcome<Vec<Row>> {
    let mut clients = Vec::new();
    for ledger in ledgers {
        clients.push(ledger.connect(load, scale).await?);
    }
    let mut rows = vec![Row::default(); ledgers.len()];
    for round in 0..scale.rounds {
        for at in (0..ledgers.len()).map(|turn| (round + turn) % ledgers.len()) {
            let name = ledgers[at].ledger.name();
            eprintln!("the ledger, {}, round {}: {name}", load.label, round + 1);
            let turn = rows[at].add_turn(&ledgers[at], &clients[at], load, dir, scale);
            turn.await.map_err(|error| format!("{name}: {error:?}"))?;
        }
    }
    for ledger in ledgers {
        ledger.check().await?;
    }
    Ok(rows)
}

/// A ledger, and the sums that follow from its acknowledged transfers.
struct CheckedLedger {
    ledger: Box<dyn Ledger>,
    accounts: i32,
    rng: RefCell<Rng>,
    expected: RefCell<Sums>,
}

impl CheckedLedger {
    fn new(ledger: impl Ledger + 'static, accounts: i32) -> CheckedLedger {
        let balances = i64::from(accounts) * OPENING_BALANCE;
        let expected = Sums { balances, weighted: balances * i64::from(accounts + 1) / 2, transfers: 0 };
        CheckedLedger {
            ledger: Box::new(ledger),
            accounts,
            rng: Rng::new(1).into(),
            expected: expected.into(),
        }
    }

    /// Each caller makes one transfer, so that no turn includes a handshake or the planning of a statement.
    async fn connect(&self, load: &Load, scale: &Scale) -> Outcome<Vec<Box<dyn LedgerClient>>> {
        let mut clients = Vec::new();
        for _ in 0..load.callers.min(scale.peak_callers) {
            let client = self.ledger.connect().await?;
            self.transfer(&*client, load).await?;
            clients.push(client);
        }
        Ok(clients)
    }

    async fn transfer(&self, client: &dyn LedgerClient, load: &Load) -> Outcome<()> {
        let draw = || 1 + self.rng.borrow_mut().below(self.accounts as u64) as i32;
        let mut pair = [draw(), if load.is_hot { 1 } else { draw() }];
        // All transfers lock the higher id first, so PostgreSQL has no deadlocks.
        pair.sort_unstable();
        let [to, from] = pair;
        client.transfer(from, to).await?;
        let mut expected = self.expected.borrow_mut();
        expected.weighted += i64::from(to - from);
        expected.transfers += 1;
        Ok(())
    }

    /// Runs a closed loop. Returns the latencies of the transfers that have ended within `time` after the warm-up.
    async fn run(
        &self,
        clients: &[Box<dyn LedgerClient>],
        load: &Load,
        warm_up: Duration,
        time: Duration,
    ) -> Outcome<Latencies> {
        let from = Instant::now() + warm_up;
        let latencies = RefCell::new(Latencies::new());
        let call = async |client: &dyn LedgerClient| loop {
            let begun = Instant::now();
            self.transfer(client, load).await?;
            match Instant::now() {
                now if now >= from + time => return Outcome::Ok(()),
                now if now >= from => latencies.borrow_mut().record(now - begun),
                _ => {}
            }
        };
        let callers: FuturesUnordered<_> = clients.iter().map(|client| call(&**client)).collect();
        tokio::time::timeout(warm_up + time + OVERRUN_MAX, callers.try_collect::<()>()).await??;
        Ok(latencies.into_inner())
    }

    async fn check(&self) -> Outcome<()> {
        let found = self.ledger.sums().await?;
        let expected = *self.expected.borrow();
        if found != expected {
            return Err(format!("{} has {found:?} in place of {expected:?}", self.ledger.name()).into());
        }
        Ok(())
    }
}

/// The results of one ledger under one load. A rare commit falls into only some of the turns, so the costs are totals and not medians.
#[derive(Clone, Default)]
struct Row {
    rates: Vec<f64>,
    latencies: Latencies,
    transfers: i64,
    /// That of the leader, and that of a follower.
    cpu: [Duration; 2],
    follower_bytes: u64,
    device_bytes: Option<u64>,
}

impl Row {
    async fn add_turn(
        &mut self,
        checked: &CheckedLedger,
        clients: &[Box<dyn LedgerClient>],
        load: &Load,
        dir: &Path,
        scale: &Scale,
    ) -> Outcome<()> {
        let [leader, follower] = checked.ledger.leader_and_follower().await?;
        let before = [Work::of(leader)?, Work::of(follower)?];
        let device_before = device_written_bytes(dir);
        let transfers_before = checked.expected.borrow().transfers;

        let time = scale.slice * SLICES;
        let latencies = checked.run(clients, load, scale.warm_up, time).await?;
        self.rates.push(latencies.count() as f64 / time.as_secs_f64());
        self.latencies.add(&latencies);
        // What the nodes have put off belongs to this turn, and must not disturb the next system.
        tokio::time::sleep(scale.on_disk.rest).await;

        let after = [Work::of(leader)?, Work::of(follower)?];
        self.transfers += checked.expected.borrow().transfers - transfers_before;
        self.cpu = [0, 1].map(|at| self.cpu[at] + after[at].cpu.saturating_sub(before[at].cpu));
        self.follower_bytes += after[1].written_bytes.saturating_sub(before[1].written_bytes);
        if let Some((after, before)) = device_written_bytes(dir).zip(device_before) {
            *self.device_bytes.get_or_insert(0) += after - before;
        }
        Ok(())
    }

    fn rate(&self) -> Spread {
        Spread::of(&self.rates)
    }

    fn per_transfer(&self, bytes: u64) -> f64 {
        bytes as f64 / self.transfers as f64
    }

    fn rate_cells(&self, postgres_rate: Option<f64>) -> [String; 5] {
        let Spread { median, min, max } = self.rate();
        let ratio = postgres_rate.map_or_else(String::new, |theirs| times(median / theirs));
        let [p50, p99] = [50.0, 99.0].map(|percent| duration(self.latencies.percentile(percent)));
        [grouped(median), format!("{} to {}", grouped(min), grouped(max)), ratio, p50, p99]
    }

    fn cost_cells(&self) -> [String; 4] {
        let [leader, follower] = self.cpu.map(|cpu| duration(cpu.div_f64(self.transfers as f64)));
        let device =
            self.device_bytes.map_or_else(String::new, |bytes| grouped(self.per_transfer(bytes) / 3.0));
        [leader, follower, grouped(self.per_transfer(self.follower_bytes)), device]
    }
}
