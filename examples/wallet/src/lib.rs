//! Accounts and payments, sharded by account.
//!
//! A payment takes up to three records: the payer's group debits it, the payee's group credits it, and the payer's group
//! refunds it if the payee has no account. Two [`links`] carry it between the groups, exactly once.
//!
//! [`in_memory`] is the first version of the service, and [`on_sqlite`] replaces it. Both have the messages of this file.

pub mod in_memory;
pub mod on_sqlite;
pub mod workload;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::check::HasState;
use lovebird::feeds::{Feed, events, link_replies};
use lovebird::{Keyed, OnDisk, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of the groups.
pub const WALLETS: &str = "wallets";

/// Money on its way. It is also the service's event, emitted when the payment leaves the payer's group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Payment {
    pub from: String,
    pub to: String,
    pub cents: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Command {
    /// Opens the account if it is new.
    Deposit { account: String, cents: u32 },
    /// Debits the payer at once, and sends the money after the delay.
    Pay { payment: Payment, delay_ms: u32 },
    /// Only a link may send this.
    Credit(Payment),
    /// Only a link may send this.
    Refund(Payment),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Reply {
    Done,
    NoSuchAccount,
    NotEnoughMoney,
    Forbidden,
}

/// The answer to a query, which is the name of an account.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Balance {
    pub cents: i64,
    /// The sum of the payments that are debited, and wait for their time.
    pub waiting: i64,
}

impl Command {
    /// The account that the command changes.
    pub fn account(&self) -> &str {
        match self {
            Command::Deposit { account, .. } => account,
            Command::Pay { payment, .. } | Command::Refund(payment) => &payment.from,
            Command::Credit(payment) => &payment.to,
        }
    }
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        self.account().as_bytes()
    }
}

/// Either version of the wallet.
pub trait AnyWallet:
    Service<Proposal = Command, Command = Command, Reply = Reply, Query = String, Answer = Option<Balance>>
    + HasState
{
}

impl AnyWallet for in_memory::Wallet {}
impl AnyWallet for OnDisk<on_sqlite::Wallet> {}

/// The first link credits each payment. The second one reads the replies to these credits, and refunds the refused ones.
pub fn links<S: AnyWallet>() -> [Feed; 2] {
    let credit = |payment| Some(Command::Credit(payment));
    let refund = |answered| match answered {
        (Command::Credit(payment), Reply::NoSuchAccount) => Some(Command::Refund(payment)),
        _ => None,
    };
    [
        events::<S, Payment>(WALLETS).link::<S, _>("credits", WALLETS, credit),
        link_replies::<S>(WALLETS).link::<S, _>("refunds", WALLETS, refund),
    ]
}

/// The server of either version.
#[cfg(not(madsim))]
pub fn server<S: AnyWallet>(make: fn() -> S) -> lovebird::serve::Server<S> {
    let [credits, refunds] = links::<S>();
    let server = lovebird::serve::Server::new(make).groups(WALLETS, 1).feed(credits).feed(refunds);
    server.openapi().described_events::<Payment>().recommended()
}

fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

fn time_of(unix_ms: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms as u64)
}
