//! A job that writes a statement of what each account has spent in an hour.

use std::time::{Duration, SystemTime};

use lovebird::feeds::events;
use lovebird::jobs::{JobVersion, Windows};
use lovebird::{Context, Keyed, Service, StateMachine};
use serde::{Deserialize, Serialize};

use super::ledger::Event;
use super::{Mistake, NAME};

pub(super) const STATEMENTS: &str = "statements";

const HOUR: Duration = Duration::from_secs(3_600);

/// One payment, or the statement of an hour.
#[derive(Serialize, Deserialize)]
pub(super) struct Spending {
    account: String,
    time: SystemTime,
    pub(super) cents: i64,
}

impl Keyed for Spending {
    fn key(&self) -> &[u8] {
        self.account.as_bytes()
    }
}

pub(super) struct Hourly {
    mistake: Mistake,
    windows: Windows<String, i64>,
}

pub(super) fn job<Wallet: Service>(mistake: Mistake) -> JobVersion<Hourly> {
    JobVersion::new("hourly", 1, 2, move || Hourly { mistake, windows: Windows::tumbling(HOUR) })
        .stream_by_log_time(events::<Wallet, Event>(NAME), |time, event| match event {
            Event::Spent { account, cents } => Some(Spending { account, time, cents }),
            _ => None,
        })
        .output_to::<Spending>(STATEMENTS)
}

impl StateMachine for Hourly {
    type Command = Spending;
    type Reply = ();
    type Query = ();
    /// The sum of the open windows.
    type Answer = i64;
    type Snapshot = Windows<String, i64>;

    fn apply(&mut self, context: &Context, payment: Spending) {
        let added =
            self.windows.add(context, payment.time, payment.account.clone(), |sum| *sum += payment.cents);
        // A late payment gets a statement of its own.
        if added.is_err() {
            context.emit(&payment);
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.windows.next_close()
    }

    fn wake(&mut self, context: &Context) {
        for (window, account, cents) in self.windows.close(context) {
            context.emit(&Spending { account, time: window.end, cents });
            if self.mistake == Mistake::OneStatementPerWake {
                return;
            }
        }
    }

    fn query(&self, _: &Context, (): ()) -> i64 {
        self.windows.iter().map(|(_, _, cents)| cents).sum()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.windows.clone()
    }

    fn restore(&mut self, _version: u32, windows: Self::Snapshot) {
        self.windows = windows;
    }
}
