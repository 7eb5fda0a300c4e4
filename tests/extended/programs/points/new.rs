//! The new build of the service: version 2. It changes a rule, adds a command and timers, and gives snapshots another layout.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::time::{Duration, SystemTime};

use lovebird::{Context, Snapshot, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Adds 1 point to an account in version 1, and 10 points since version 2. The reply is the new balance.
    Earn(String),
    /// New in version 2. Adds 100 points to an account after a delay. The reply is the number of open promises.
    Promise(String, Duration),
}

/// The first wake opens this account with 1 point. Its timer is due from the start, so only `TIMERS_SINCE` holds that wake back.
const WELCOME: &str = "welcome";

/// The state, and the layout of snapshots since version 2.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Points {
    /// The promised accounts, by due time and log index.
    promises: BTreeMap<(SystemTime, u64), String>,
    balances: BTreeMap<String, u64>,
}

/// The layout of snapshots in version 1.
#[derive(Serialize, Deserialize)]
pub struct PointsV1 {
    balances: BTreeMap<String, u64>,
}

/// A snapshot in either layout. Its bytes have no tag, because the old build wrote none.
pub enum Saved {
    V1(PointsV1),
    V2(Points),
}

impl Snapshot for Saved {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Saved::V1(points) => points.write(out),
            Saved::V2(points) => points.write(out),
        }
    }

    fn read(version: u32, input: &mut dyn Read) -> io::Result<Saved> {
        match version {
            1 => PointsV1::read(version, input).map(Saved::V1),
            _ => Points::read(version, input).map(Saved::V2),
        }
    }
}

impl Points {
    fn add(&mut self, account: String, points: u64) -> u64 {
        let balance = self.balances.entry(account).or_default();
        *balance += points;
        *balance
    }
}

impl StateMachine for Points {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = BTreeMap<String, u64>;
    type Snapshot = Saved;

    const VERSION: u32 = 2;
    const TIMERS_SINCE: u32 = 2;

    fn version_needed(command: &Command) -> u32 {
        match command {
            Command::Earn(_) => 1,
            Command::Promise(..) => 2,
        }
    }

    fn apply(&mut self, context: &Context, command: Command) -> u64 {
        match command {
            Command::Earn(account) => self.add(account, if context.version() >= 2 { 10 } else { 1 }),
            Command::Promise(account, delay) => {
                self.promises.insert((context.time() + delay, context.index()), account);
                self.promises.len() as u64
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        if !self.balances.contains_key(WELCOME) {
            return Some(SystemTime::UNIX_EPOCH);
        }
        self.promises.keys().next().map(|(due, _)| *due)
    }

    fn wake(&mut self, context: &Context) {
        self.balances.insert(WELCOME.to_owned(), 1);
        while let Some(promise) = self.promises.first_entry().filter(|first| first.key().0 <= context.time())
        {
            let account = promise.remove();
            self.add(account, 100);
        }
    }

    /// Returns the balances. An account with an open promise appears even if it has no points yet.
    fn query(&self, _: &Context, (): ()) -> Self::Answer {
        let promised = self.promises.values().map(|account| (account.clone(), 0));
        promised.chain(self.balances.clone()).collect()
    }

    fn snapshot(&self, version: u32) -> Saved {
        match version {
            1 => Saved::V1(PointsV1 { balances: self.balances.clone() }),
            _ => Saved::V2(self.clone()),
        }
    }

    fn restore(&mut self, version: u32, snapshot: Saved) {
        *self = match (version, snapshot) {
            (1, Saved::V1(PointsV1 { balances })) => Points { promises: BTreeMap::new(), balances },
            (2, Saved::V2(points)) => points,
            _ => panic!("`restore` got version {version}, but `read` got another one"),
        };
    }
}
