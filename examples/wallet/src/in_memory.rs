//! The first version of the wallet. Its whole state is in memory.

use std::collections::BTreeMap;
use std::time::SystemTime;

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

use crate::{Balance, Command, Payment, Reply, time_of, unix_ms};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Wallet {
    pub accounts: BTreeMap<String, i64>,
    /// Delayed payments, by the time at which they are due and by the log index of their command.
    pub waiting: BTreeMap<(i64, u64), Payment>,
}

impl StateMachine for Wallet {
    type Command = Command;
    type Reply = Reply;
    type Query = String;
    type Answer = Option<Balance>;
    type Snapshot = Wallet;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        let balance = self.accounts.get_mut(command.account());
        match (command, balance) {
            (Command::Credit(_) | Command::Refund(_), _) if !context.is_from_link() => {
                return Reply::Forbidden;
            }
            (Command::Deposit { account, cents }, _) => {
                *self.accounts.entry(account).or_default() += i64::from(cents)
            }
            (_, None) => return Reply::NoSuchAccount,
            (Command::Credit(payment) | Command::Refund(payment), Some(balance)) => {
                *balance += i64::from(payment.cents)
            }
            (Command::Pay { payment, delay_ms }, Some(balance)) => {
                if *balance < i64::from(payment.cents) {
                    return Reply::NotEnoughMoney;
                }
                *balance -= i64::from(payment.cents);
                if delay_ms == 0 {
                    context.emit(&payment);
                } else {
                    self.waiting
                        .insert((unix_ms(context.time()) + i64::from(delay_ms), context.index()), payment);
                }
            }
        }
        Reply::Done
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.waiting.keys().next().map(|(due_ms, _)| time_of(*due_ms))
    }

    fn wake(&mut self, context: &Context) {
        let later = self.waiting.split_off(&(unix_ms(context.time()) + 1, 0));
        for payment in std::mem::replace(&mut self.waiting, later).values() {
            context.emit(payment);
        }
    }

    fn query(&self, _: &Context, account: String) -> Option<Balance> {
        let waiting = self.waiting.values().filter(|payment| payment.from == account);
        let waiting = waiting.map(|payment| i64::from(payment.cents)).sum();
        Some(Balance { cents: *self.accounts.get(&account)?, waiting })
    }

    fn snapshot(&self, _version: u32) -> Wallet {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Wallet) {
        *self = snapshot;
    }
}
