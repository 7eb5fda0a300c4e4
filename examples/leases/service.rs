//! The service: leases that expire, and a lottery. If the service used the node's own clock or random numbers, the replicas would differ.
//! So the service uses the log time and the random numbers of [`Context`]. Every replica and every replay gets the same values, because the
//! values come from the log. [`Timers`] ends each lease, and lets it survive an outage.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use lovebird::{Context, Event, Events, StateMachine, Timers};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Requests a lease.
    Acquire { lease: String, duration: Duration },
    /// Lets a lease run for its whole duration again.
    Renew { lease: String, token: u64 },
    /// Returns a lease before it expires.
    Release { lease: String, token: u64 },
    /// Adds the holder to the participants of the next draw.
    Enter { holder: String },
    /// Draws a winner from all participants. After the draw, the list of participants is empty.
    Draw,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Each new token is higher than all earlier tokens. A protected resource should remember the highest token that it has seen, and
    /// refuse lower tokens. Then a former holder can do no harm, even if this holder has not noticed that its lease has ended.
    Granted { token: u64 },
    /// Another holder has the lease, or the caller has lost it.
    Refused,
    /// The command succeeded.
    Done,
    /// The winner of the draw; `None` if there were no participants.
    Drawn(Option<String>),
}

/// The event that a lease has begun or ended. It wakes the callers who wait for the lease with this name.
#[derive(Serialize, Deserialize)]
pub struct Changed(String);

impl Event for Changed {
    fn keys(&self) -> Vec<String> {
        vec![self.0.clone()]
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    leases: Timers<String>,
    entered: BTreeSet<String>,
}

impl StateMachine for Leases {
    type Command = Command;
    type Reply = Reply;
    type Query = String;
    /// The token of the lease, if it has a holder.
    type Answer = Option<u64>;
    type Snapshot = Leases;

    const EVENTS: Events = Events::of::<Changed>();

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        match command {
            Command::Acquire { lease, duration } => {
                let Some(token) = self.leases.lease(context, lease.clone(), duration) else {
                    return Reply::Refused;
                };
                context.emit(&Changed(lease));
                Reply::Granted { token }
            }
            Command::Renew { lease, token } if self.leases.renew(context, &lease, token) => Reply::Done,
            Command::Release { lease, token } if self.leases.release(&lease, token) => {
                context.emit(&Changed(lease));
                Reply::Done
            }
            Command::Renew { .. } | Command::Release { .. } => Reply::Refused,
            Command::Enter { holder } => {
                self.entered.insert(holder);
                Reply::Done
            }
            Command::Draw => {
                let entered = std::mem::take(&mut self.entered);
                if entered.is_empty() {
                    return Reply::Drawn(None);
                }
                let winner = context.random().below(entered.len() as u64) as usize;
                Reply::Drawn(entered.into_iter().nth(winner))
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.leases.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        while let Some(lease) = self.leases.pop_due(context) {
            context.emit(&Changed(lease));
        }
    }

    fn query(&self, _: &Context, lease: String) -> Option<u64> {
        self.leases.token(&lease)
    }

    fn snapshot(&self, _version: u32) -> Leases {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Leases) {
        *self = snapshot;
    }
}
