//! Accounts and transfers between them. The sum of all money never changes.
//!
//! This service has two versions. Version 2 makes every kind of change that an upgrade can bring:
//!
//! - a changed rule: each transfer costs a fee;
//! - a new command: [`Order::Sweep`];
//! - a new, periodic timer, which pays the fees back;
//! - a new layout of the snapshot.

use std::io::{self, Read, Write};
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use lovebird_core::service::primary_backup::PrimaryBackup;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};
use serde::{Deserialize, Serialize};

use crate::plan::Rng;
use crate::workload::{CheckInput, QueryOf, WakeInput, Workload};

/// Number of accounts.
const ACCOUNTS: u64 = 8;

/// Initial balance of each account.
const BALANCE: u64 = 100;

/// Cost of a transfer since version 2.
const FEE: u64 = 1;

/// Interval at which a random account gets all fees.
const PAYOUT_INTERVAL: Duration = Duration::from_millis(200);

/// Clients transfer money.
#[derive(Clone, Copy, Debug)]
pub struct Bank;

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Moves money, if the balance of the paying account is high enough.
    Transfer {
        /// The account that pays.
        from: u64,
        /// The account that receives.
        to: u64,
        /// The amount.
        amount: u64,
    },
    /// Moves the whole balance, without a fee. New in version 2.
    Sweep {
        /// The account that pays.
        from: u64,
        /// The account that receives.
        to: u64,
    },
}

/// The balance is too low.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsufficientFunds {
    /// The balance of the paying account.
    pub balance: u64,
}

/// The balances, and the fees that wait for the next payout.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Accounts {
    fees: u64,
    next_payout: SystemTime,
    balances: Vec<u64>,
}

impl Accounts {
    /// Creates a state of version 1. Its first payout is due as soon as version 2 is in force.
    fn without_fees(balances: Vec<u64>) -> Accounts {
        Accounts { fees: 0, next_payout: SystemTime::UNIX_EPOCH, balances }
    }

    fn check_sum(&self) -> Result<(), String> {
        let (sum, expected) = (self.balances.iter().sum::<u64>() + self.fees, ACCOUNTS * BALANCE);
        if sum == expected { Ok(()) } else { Err(format!("the money sums up to {sum}, not {expected}")) }
    }
}

/// A snapshot in the layout of one version. The bytes do not say which layout they have.
#[derive(Debug)]
pub enum Layout {
    /// Version 1 stores only the balances.
    Balances(Vec<u64>),
    /// Version 2 stores the whole state.
    Whole(Accounts),
}

impl Snapshot for Layout {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Layout::Balances(balances) => Snapshot::write(balances, out),
            Layout::Whole(accounts) => accounts.write(out),
        }
    }

    fn read(version: u32, input: &mut dyn Read) -> io::Result<Layout> {
        match version {
            1 => Snapshot::read(version, input).map(Layout::Balances),
            _ => Snapshot::read(version, input).map(Layout::Whole),
        }
    }
}

impl StateMachine for Accounts {
    type Command = Order;
    type Reply = Result<(u64, u64), InsufficientFunds>;
    type Query = ();
    /// The balances, and the present cost of a transfer.
    type Answer = (Vec<u64>, u64);
    type Snapshot = Layout;

    const VERSION: u32 = 2;
    const TIMERS_SINCE: u32 = 2;

    fn version_needed(order: &Order) -> u32 {
        match order {
            Order::Transfer { .. } => 1,
            Order::Sweep { .. } => 2,
        }
    }

    fn apply(&mut self, context: &Context, order: Order) -> Self::Reply {
        let (Order::Transfer { from, to, .. } | Order::Sweep { from, to }) = order;
        let (from, to) = (from as usize, to as usize);
        let balance = self.balances[from];
        let (amount, fee) = match order {
            Order::Transfer { amount, .. } => (amount, fee(context)),
            Order::Sweep { .. } => (balance, 0),
        };
        self.balances[from] = balance.checked_sub(amount + fee).ok_or(InsufficientFunds { balance })?;
        self.balances[to] += amount;
        self.fees += fee;
        Ok((self.balances[from], self.balances[to]))
    }

    fn next_wake(&self) -> Option<SystemTime> {
        Some(self.next_payout)
    }

    fn wake(&mut self, context: &Context) {
        self.balances[context.random().below(ACCOUNTS) as usize] += std::mem::take(&mut self.fees);
        self.next_payout = context.time() + PAYOUT_INTERVAL;
    }

    fn query(&self, context: &Context, (): ()) -> Self::Answer {
        (self.balances.clone(), fee(context))
    }

    fn snapshot(&self, version: u32) -> Layout {
        match version {
            1 => Layout::Balances(self.balances.clone()),
            _ => Layout::Whole(self.clone()),
        }
    }

    fn restore(&mut self, _version: u32, snapshot: Layout) {
        *self = match snapshot {
            Layout::Balances(balances) => Accounts::without_fees(balances),
            Layout::Whole(accounts) => accounts,
        };
    }
}

fn fee(context: &Context) -> u64 {
    if context.version() >= 2 { FEE } else { 0 }
}

/// The primary only passes the orders on. Its working copy must still switch to new rules at the same record as the replicas.
impl PrimaryBackup for Accounts {
    type Request = Order;

    fn execute(&self, _context: &Context, order: Order) -> Order {
        order
    }
}

impl Workload for Bank {
    type Machine = Accounts;
    type Proposal = Order;
    type Notes = ();

    const HAS_EQUAL_SNAPSHOTS: bool = true;

    fn machine() -> Accounts {
        Accounts::without_fees(vec![BALANCE; ACCOUNTS as usize])
    }

    fn next(_client: u64, rng: &mut Rng) -> Order {
        let (from, to, amount) = (rng.below(ACCOUNTS), rng.below(ACCOUNTS), rng.below(60));
        if rng.once_in(10) { Order::Sweep { from, to } } else { Order::Transfer { from, to, amount } }
    }

    fn query(_client: u64, _chance: &mut Rng) -> QueryOf<Self> {}

    fn check(input: &CheckInput<'_, Self>, (): &mut ()) -> Result<(), String> {
        input.machine.check_sum()
    }

    fn check_wake(input: &WakeInput<'_, Self>, (): &mut ()) -> Result<(), String> {
        input.machine.check_sum()
    }
}
