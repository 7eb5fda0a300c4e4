//! The commands and invariants for the plain check and for the simulator.

use lovebird::check::{Groups, Rng, Workload};

use crate::{AnyWallet, Command, Payment, WALLETS, links};

/// The last name never gets an account, so payments to it are refunded.
pub const NAMES: [&str; 6] = ["ada", "bob", "cyd", "dan", "eve", "nobody"];

pub fn workload<S: AnyWallet>(make: fn() -> S) -> Workload<S> {
    let [credits, refunds] = links::<S>();
    Workload::groups(WALLETS, 4, move |_| make())
        .commands(command)
        .queries(|rng| rng.one_of(&NAMES).to_string())
        .feed(credits)
        .feed(refunds)
        .when_idle(money_is_conserved)
        .all_incidents()
}

/// Draws what clients send. Some of them try to credit themselves.
pub fn command(rng: &mut Rng) -> Command {
    let (from, to) = (rng.one_of(&NAMES[..5]).to_string(), rng.one_of(&NAMES).to_string());
    let cents = rng.between(1, 100) as u32;
    match rng.below(10) {
        0..3 => Command::Deposit { account: from, cents },
        3 => Command::Credit(Payment { from, to, cents }),
        _ => {
            Command::Pay { payment: Payment { from, to, cents }, delay_ms: *rng.one_of(&[0, 0, 500, 3_000]) }
        }
    }
}

fn money_is_conserved<S: AnyWallet>(wallets: &Groups<'_, S>) {
    let deposits = wallets.records().map(|record| match record.command() {
        Some(Command::Deposit { cents, .. }) => i64::from(cents),
        _ => 0,
    });
    let balances = wallets.iter().flat_map(|group| NAMES.map(|name| group.query(name.to_owned()))).flatten();
    let total: i64 = balances.map(|balance| balance.cents + balance.waiting).sum();
    assert_eq!(total, deposits.sum::<i64>(), "money has appeared or vanished");
}
