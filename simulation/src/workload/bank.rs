//! Accounts and transfers between them. The sum of all balances never changes.

use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::plan::Rng;
use crate::workload::{CheckInput, QueryOf, Workload};

/// Number of accounts.
const ACCOUNTS: u64 = 8;

/// Initial balance of each account.
const BALANCE: u64 = 100;

/// Clients transfer money.
#[derive(Clone, Copy, Debug)]
pub struct Bank;

/// Moves money, if the balance of the paying account is high enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The account that pays.
    pub from: u64,
    /// The account that receives.
    pub to: u64,
    /// The amount.
    pub amount: u64,
}

/// The balance is too low.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsufficientFunds {
    /// The balance of the paying account.
    pub balance: u64,
}

/// The balances.
#[derive(Clone, Debug)]
pub struct Accounts(Vec<u64>);

impl StateMachine for Accounts {
    type Command = Transfer;
    type Reply = Result<(u64, u64), InsufficientFunds>;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _context: &Context, transfer: Transfer) -> Self::Reply {
        let (from, to) = (transfer.from as usize, transfer.to as usize);
        let balance = self.0[from];
        self.0[from] = balance.checked_sub(transfer.amount).ok_or(InsufficientFunds { balance })?;
        self.0[to] += transfer.amount;
        Ok((self.0[from], self.0[to]))
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Vec<u64>) {
        self.0 = snapshot;
    }
}

impl Workload for Bank {
    type Machine = Accounts;
    type Proposal = Transfer;
    type Notes = ();

    fn machine() -> Accounts {
        Accounts(vec![BALANCE; ACCOUNTS as usize])
    }

    fn next(_client: u64, rng: &mut Rng) -> Transfer {
        Transfer { from: rng.below(ACCOUNTS), to: rng.below(ACCOUNTS), amount: rng.below(60) }
    }

    fn query(_client: u64, _chance: &mut Rng) -> QueryOf<Self> {}

    fn check(input: &CheckInput<'_, Self>, (): &mut ()) -> Result<(), String> {
        let (sum, expected) = (input.machine.0.iter().sum::<u64>(), ACCOUNTS * BALANCE);
        if sum == expected { Ok(()) } else { Err(format!("the balances sum up to {sum}, not {expected}")) }
    }
}
