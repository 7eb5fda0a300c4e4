//! A savings bank, and the builds that might follow it. `tool/tests/commands/archive/rehearsal.rs` rehearses them.
//!
//! The variable `SAVINGS_BUILD` names a [`Build`]. Only the deployed one can serve.

use std::collections::HashMap;
use std::marker::PhantomData;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use lovebird::serve::Server;
use lovebird::{Context, Data, Keyed, StateMachine, history};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Build {
    Deployed,
    /// Rounds interest up.
    Rounding,
    SwappedCommands,
    SwappedTiers,
    SwappedReplies,
    /// The fields of its reply have changed places.
    MovedFields,
    /// Its timer is due a day earlier.
    EarlyTimer,
    /// Emits the balance in place of the amount.
    Events,
    /// Counts a withdrawal twice, which no reply shows.
    Counter,
    Panic,
    /// Has version 2, and no mistake.
    Next,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit(String, i64),
    Withdraw(String, i64),
    PayInterest(String),
}

#[derive(Serialize, Deserialize)]
enum SwappedCommand {
    Withdraw(String, i64),
    Deposit(String, i64),
    PayInterest(String),
}

impl From<SwappedCommand> for Command {
    fn from(command: SwappedCommand) -> Command {
        match command {
            SwappedCommand::Deposit(account, cents) => Command::Deposit(account, cents),
            SwappedCommand::Withdraw(account, cents) => Command::Withdraw(account, cents),
            SwappedCommand::PayInterest(account) => Command::PayInterest(account),
        }
    }
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        let (Command::Deposit(account, _) | Command::Withdraw(account, _) | Command::PayInterest(account)) =
            self;
        account.as_bytes()
    }
}

/// The service only stores this, so its bytes stay the same if the variants change places.
#[derive(Clone, Default, Serialize, Deserialize)]
enum Tier {
    #[default]
    Basic,
    Gold,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum SwappedTier {
    Gold,
    #[default]
    Basic,
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Credit(i64),
    Debt { cents: i64, fee: i64 },
}

#[derive(Serialize, Deserialize)]
enum SwappedReply {
    Debt { cents: i64, fee: i64 },
    Credit(i64),
}

#[derive(Serialize, Deserialize)]
enum MovedReply {
    Credit(i64),
    Debt { fee: i64, cents: i64 },
}

impl From<i64> for MovedReply {
    fn from(cents: i64) -> MovedReply {
        if cents < 0 { MovedReply::Debt { cents: -cents, fee: 5 } } else { MovedReply::Credit(cents) }
    }
}

impl From<i64> for Reply {
    fn from(cents: i64) -> Reply {
        if cents < 0 { Reply::Debt { cents: -cents, fee: 5 } } else { Reply::Credit(cents) }
    }
}

impl From<i64> for SwappedReply {
    fn from(cents: i64) -> SwappedReply {
        if cents < 0 { SwappedReply::Debt { cents: -cents, fee: 5 } } else { SwappedReply::Credit(cents) }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account<T> {
    cents: i64,
    withdrawals: u32,
    tier: T,
}

struct Savings<C, R, T, const VERSION: u32> {
    build: Build,
    /// Each process has its own order of them.
    accounts: HashMap<String, Account<T>>,
    types: PhantomData<fn() -> (C, R)>,
}

impl<C, R, T, const VERSION: u32> Savings<C, R, T, VERSION> {
    fn new(build: Build) -> Self {
        Savings { build, accounts: HashMap::new(), types: PhantomData }
    }
}

impl<C, R, T, const VERSION: u32> StateMachine for Savings<C, R, T, VERSION>
where
    C: Data + Into<Command>,
    R: Data + From<i64>,
    T: Data + Clone + Default,
{
    type Command = C;
    type Reply = R;
    type Query = String;
    type Answer = i64;
    type Snapshot = HashMap<String, Account<T>>;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, context: &Context, command: C) -> R {
        let command: Command = command.into();
        let account = self.accounts.entry(String::from_utf8_lossy(command.key()).into_owned()).or_default();
        let amount = match command {
            Command::Deposit(_, cents) => cents,
            Command::Withdraw(_, cents) => {
                assert!(self.build != Build::Panic || cents <= account.cents, "the account is overdrawn");
                account.withdrawals += if self.build == Build::Counter { 2 } else { 1 };
                -cents
            }
            Command::PayInterest(_) => {
                (account.cents + if self.build == Build::Rounding { 99 } else { 0 }) / 100
            }
        };
        account.cents += amount;
        context.emit(&if self.build == Build::Events { account.cents } else { amount });
        account.cents.into()
    }

    /// No test lasts that long.
    fn next_wake(&self) -> Option<SystemTime> {
        let days = if self.build == Build::EarlyTimer { 99_999 } else { 100_000 };
        self.accounts.contains_key("bob").then(|| SystemTime::UNIX_EPOCH + Duration::from_hours(24 * days))
    }

    fn query(&self, _: &Context, account: String) -> i64 {
        self.accounts.get(&account).map_or(0, |account| account.cents)
    }

    fn snapshot(&self, _: u32) -> Self::Snapshot {
        self.accounts.clone()
    }

    fn restore(&mut self, _: u32, accounts: Self::Snapshot) {
        self.accounts = accounts;
    }
}

pub fn main() -> ExitCode {
    let name = std::env::var("SAVINGS_BUILD").unwrap_or_else(|_| "deployed".to_owned());
    let build: Build = serde_json::from_value(name.into()).expect("the variable names a build");
    match build {
        Build::SwappedCommands => {
            history::command(move || Savings::<SwappedCommand, Reply, Tier, 1>::new(build))
        }
        Build::SwappedReplies => {
            history::command(move || Savings::<Command, SwappedReply, Tier, 1>::new(build))
        }
        Build::SwappedTiers => {
            history::command(move || Savings::<Command, Reply, SwappedTier, 1>::new(build))
        }
        Build::MovedFields => history::command(move || Savings::<Command, MovedReply, Tier, 1>::new(build)),
        Build::Next => history::command(move || Savings::<Command, Reply, Tier, 2>::new(build)),
        _ => {}
    }
    Server::new(move || Savings::<Command, Reply, Tier, 1>::new(build)).groups("accounts", 0).main()
}
