//! The wallet's link, commands and invariants.

use lovebird::OnDisk;
use lovebird::check::{Groups, Rng, Sender, Workload};
use lovebird::feeds::events;
use lovebird::topics::Topic;

use super::hourly::{self, Hourly, STATEMENTS, Spending};
use super::ledger::{Event, Ledger, Query, Reply, Transfer};
use super::v2::{self, ALL_DECLARED, Command};
use super::{GROUPS, Mistake, NAME, v1};

type Wallet<const DECLARED: u8> = OnDisk<v2::Wallet<DECLARED>>;

const ACCOUNTS: [&str; 6] = ["ada", "bob", "cyd", "dan", "eve", "fay"];

pub(crate) fn workload(mistake: Mistake) -> Workload<Wallet<ALL_DECLARED>> {
    declaring(mistake)
}

pub(crate) fn declaring<const D: u8>(mistake: Mistake) -> Workload<Wallet<D>> {
    let transfers = events::<Wallet<D>, Event>(NAME)
        .link::<Wallet<D>, _>("transfers", NAME, move |event| forward(mistake, event));
    Workload::groups(NAME, GROUPS, move |_| OnDisk::new(v2::Wallet(Ledger::new(mistake))))
        .commands_with(command)
        .queries(|rng| Query::Available(account(rng)))
        .feed(transfers)
        .and(Workload::job(hourly::job::<Wallet<D>>(mistake)).queries(|_| ()))
        .and(Workload::groups(STATEMENTS, 1, |_| Topic::<Spending>::default()))
        .previous(Workload::groups(NAME, GROUPS, move |_| OnDisk::new(v1::Wallet(Ledger::new(mistake)))))
        .when_idle(money_is_conserved)
        .when_idle(statements_are_complete)
}

fn forward(mistake: Mistake, event: Event) -> Option<Command> {
    match (event, mistake) {
        (Event::Sent(transfer), _) => Some(Command::Receive(transfer)),
        (Event::Bounced(_), Mistake::NoRefund) | (Event::Spent { .. }, _) => None,
        (Event::Bounced(Transfer { from, to, cents }), Mistake::EndlessBounce) => {
            Some(Command::Receive(Transfer { from: to, to: from, cents }))
        }
        (Event::Bounced(transfer), _) => Some(Command::Refund(transfer)),
    }
}

fn account(rng: &mut Rng) -> String {
    rng.one_of(&ACCOUNTS).to_string()
}

fn command<const D: u8>(sender: &Sender<'_, Wallet<D>>, rng: &mut Rng) -> Command {
    let to = account(rng);
    let account = account(rng);
    let cents = rng.between(1, 100) as i64;
    match rng.below(12) {
        0..=2 => Command::Deposit { account, cents },
        3..=4 => Command::Withdraw { account, cents },
        5..=7 => Command::Send(Transfer { from: account, to, cents }),
        8..=9 => Command::Hold { account, cents, seconds: rng.coin_flip().then(|| rng.between(1, 60)) },
        10 => Command::Block { account, is_blocked: rng.coin_flip() },
        _ => capture(sender, account),
    }
}

fn capture<const D: u8>(sender: &Sender<'_, Wallet<D>>, account: String) -> Command {
    let capture = sender.earlier().find_map(|exchange| match exchange {
        (Command::Hold { account, .. }, Reply::Held { id }) => Some(Command::Capture { account, id }),
        _ => None,
    });
    capture.unwrap_or(Command::Capture { account, id: 0 })
}

fn spent<const D: u8>(wallets: &Groups<'_, Wallet<D>>) -> i64 {
    let events = wallets.records().flat_map(|record| record.events());
    events.map(|event| if let Event::Spent { cents, .. } = event { cents } else { 0 }).sum()
}

fn money_is_conserved<const D: u8>(wallets: &Groups<'_, Wallet<D>>) {
    let commands = wallets.records().filter_map(|record| record.command());
    let deposited: i64 =
        commands.map(|command| if let Command::Deposit { cents, .. } = command { cents } else { 0 }).sum();
    let total: i64 = wallets.iter().map(|group| group.query(Query::Total)).sum();
    assert_eq!(total, deposited - spent(wallets), "money has appeared or vanished");
}

fn statements_are_complete<const D: u8>(wallets: &Groups<'_, Wallet<D>>) {
    let statements =
        wallets.of::<Topic<Spending>>(STATEMENTS).records().filter_map(|record| record.command());
    let closed: i64 = statements.map(|statement| statement.cents).sum();
    let open: i64 = wallets.of::<Hourly>("hourly.v1").iter().map(|group| group.query(())).sum();
    assert_eq!(closed + open, spent(wallets), "the statements do not add up");
}
