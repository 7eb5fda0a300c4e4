//! `check::Reshaping` finds the mistakes in a user's two methods.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, SystemTime};

use lovebird::check::Reshaping;
use lovebird::reshape::OwnedKeys;
use lovebird::{Context, StateMachine, store};
use wallet::in_memory::Wallet;
use wallet::workload::NAMES;
use wallet::{Balance, Command, Reply};

use super::site::{deposit, pay};

type Retain = fn(&mut Wallet, &OwnedKeys);

struct Splitting(Wallet, Retain);

impl StateMachine for Splitting {
    type Command = Command;
    type Reply = Reply;
    type Query = String;
    type Answer = Option<Balance>;
    type Snapshot = Wallet;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        self.0.apply(context, command)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.0.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        self.0.wake(context);
    }

    fn query(&self, context: &Context, account: String) -> Option<Balance> {
        self.0.query(context, account)
    }

    fn snapshot(&self, _: u32) -> Wallet {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, wallet: Wallet) {
        self.0 = wallet;
    }

    fn retain_keys(&mut self, keys: &OwnedKeys) -> store::Result<()> {
        (self.1)(&mut self.0, keys);
        Ok(())
    }
}

fn mistake(retain: Retain) -> Option<String> {
    let commands =
        NAMES.iter().flat_map(|name| [deposit(name, 9), pay(name, "ada", 1, Duration::from_secs(60))]);
    let check = Reshaping::new(Wallet::default, move || Splitting(Wallet::default(), retain), 4);
    let check = check.commands(commands).queries(NAMES.map(String::from));
    catch_unwind(AssertUnwindSafe(|| check.check())).err().map(|panic| *panic.downcast::<String>().unwrap())
}

#[test]
fn copied_balances_lost_balances_and_copied_timers_are_found() {
    let correct: Retain = |wallet, keys| {
        wallet.accounts.retain(|name, _| keys.contains(name));
        wallet.waiting.retain(|_, payment| keys.contains(&payment.from));
    };
    assert_eq!(mistake(correct), None);
    let in_seconds: Retain = |wallet, keys| {
        wallet.accounts.retain(|name, _| keys.contains(name));
        let own = std::mem::take(&mut wallet.waiting)
            .into_iter()
            .filter(|(_, payment)| keys.contains(&payment.from));
        wallet.waiting = own.map(|((due_ms, index), payment)| ((due_ms / 1000, index), payment)).collect();
    };
    let cases: [(Retain, &str); 4] = [
        (in_seconds, "earlier than in the old group"),
        (|_, _| (), "although another group owns that key"),
        (|wallet, _| wallet.accounts.clear(), "must keep all data of the group's own keys"),
        (
            |wallet, keys| wallet.accounts.retain(|name, _| keys.contains(name)),
            "4 times, but those of the old group 1",
        ),
    ];
    for (retain, text) in cases {
        let mistake = mistake(retain).unwrap();
        assert!(mistake.contains(text), "{mistake}");
    }
}

/// Deadlines in seconds, whose wakes emit nothing. A split adds `delay` to each but the first.
#[derive(Default)]
struct Silent {
    deadlines: Vec<u64>,
    delay: u64,
}

impl StateMachine for Silent {
    type Command = Command;
    type Reply = ();
    type Query = String;
    type Answer = bool;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _: &Context, _: Command) {
        self.deadlines = vec![4_000_000_600, 4_000_000_000];
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.deadlines.last().map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(*seconds))
    }

    fn wake(&mut self, _: &Context) {
        self.deadlines.pop();
    }

    fn query(&self, _: &Context, account: String) -> bool {
        account == NAMES[0] && !self.deadlines.is_empty()
    }

    fn snapshot(&self, _: u32) -> Vec<u64> {
        self.deadlines.clone()
    }

    fn restore(&mut self, _: u32, deadlines: Vec<u64>) {
        self.deadlines = deadlines;
    }

    fn retain_keys(&mut self, keys: &OwnedKeys) -> store::Result<()> {
        self.deadlines.retain(|_| keys.contains(NAMES[0]));
        if let Some(latest) = self.deadlines.first_mut() {
            *latest += self.delay;
        }
        Ok(())
    }
}

#[test]
fn a_wrong_deadline_is_found_even_if_its_timer_emits_nothing() {
    let mistake = |delay| {
        let check = Reshaping::new(Silent::default, move || Silent { delay, ..Silent::default() }, 2);
        let check = check.commands([deposit("ada", 1)]).queries(NAMES.map(String::from));
        catch_unwind(AssertUnwindSafe(|| check.check()))
            .err()
            .map(|panic| *panic.downcast::<String>().unwrap())
    };
    assert_eq!(mistake(0), None);
    let late = mistake(60).unwrap();
    assert!(late.contains("a timer is due 60s later"), "{late}");
}
