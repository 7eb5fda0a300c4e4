//! A raffle in the primary-backup model. The primary draws the winner with the system's randomness.

use std::sync::{Arc, Mutex, MutexGuard};

use lovebird::check::Workload;
use lovebird::{Context, Primary, PrimaryBackup, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// The winner's voucher code is drawn in `apply`, not in `execute`.
    RandomInApply,
    /// `Clone` is derived, so the working copy shares the tickets behind their `Arc`.
    SharedClone,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Enter { player: u64 },
    Draw,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Change {
    Entered { player: u64 },
    Drawn { winner: u64, voucher: u64 },
    NoTickets,
}

pub(crate) struct Raffle {
    mistake: Mistake,
    /// The player of each ticket.
    tickets: Arc<Mutex<Vec<u64>>>,
}

impl Raffle {
    fn tickets(&self) -> MutexGuard<'_, Vec<u64>> {
        self.tickets.lock().expect("nothing panics with the lock")
    }
}

impl Clone for Raffle {
    fn clone(&self) -> Raffle {
        let tickets = match self.mistake {
            Mistake::SharedClone => self.tickets.clone(),
            _ => Arc::new(Mutex::new(self.tickets().clone())),
        };
        Raffle { mistake: self.mistake, tickets }
    }
}

impl PrimaryBackup for Raffle {
    type Request = Request;

    fn execute(&self, _: &Context, request: Request) -> Change {
        let tickets = self.tickets();
        match request {
            Request::Enter { player } => Change::Entered { player },
            Request::Draw if tickets.is_empty() => Change::NoTickets,
            Request::Draw => Change::Drawn {
                winner: tickets[crate::system_random() as usize % tickets.len()],
                voucher: crate::system_random(),
            },
        }
    }
}

impl StateMachine for Raffle {
    type Command = Change;
    /// The winner's voucher code.
    type Reply = Option<u64>;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _: &Context, change: Change) -> Option<u64> {
        match change {
            Change::Entered { player } => {
                self.tickets().push(player);
                None
            }
            Change::Drawn { winner, voucher } => {
                self.tickets().retain(|player| *player != winner);
                Some(if self.mistake == Mistake::RandomInApply { crate::system_random() } else { voucher })
            }
            Change::NoTickets => None,
        }
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.tickets().clone()
    }

    fn snapshot(&self, _version: u32) -> Vec<u64> {
        self.tickets().clone()
    }

    fn restore(&mut self, _version: u32, tickets: Vec<u64>) {
        *self.tickets() = tickets;
    }
}

pub(crate) fn workload(mistake: Mistake) -> Workload<Primary<Raffle>> {
    Workload::of(move || Primary(Raffle { mistake, tickets: Arc::default() }))
        .commands(|rng| if rng.once_in(4) { Request::Draw } else { Request::Enter { player: rng.below(8) } })
        .queries(|_| ())
        .invariant(|step| {
            if let Some(Change::Drawn { winner, .. }) = step.command() {
                assert!(!step.query(()).contains(&winner), "the winner can win again");
            }
        })
}
