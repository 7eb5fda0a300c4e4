//! A lease with one holder at a time. While a client holds the lease, it does not ask the cluster again. So two clients must never hold the
//! lease at the same true time.

use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::plan::Chance;
use crate::workload::{After, QueryOf, Workload};

/// Duration of a lease, in log time.
const LEASE: Duration = Duration::from_secs(10);

/// Time for which a holder uses its lease, in true time. The time begins when the holder requests the lease. `RELIED_ON` is much shorter
/// than `LEASE`. Real services do not need such a large margin. But in a simulated run, leaders change often, and log time falls behind a
/// little with each new leader. If all nodes stop, log time later jumps forward to the correct time.
const RELIED_ON: Duration = Duration::from_secs(1);

/// Number of clients that want the lease.
const HOLDERS: u64 = 4;

/// Clients take a lease and return it.
#[derive(Clone, Copy, Debug)]
pub struct Leases;

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
    /// This holder takes the lease.
    Take(u64),
    /// This holder returns the lease.
    Return(u64),
}

/// The current lease, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease(Option<Held>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Held {
    holder: u64,
    until: SystemTime,
}

impl StateMachine for Lease {
    type Command = Wish;
    /// Whether the request succeeded.
    type Reply = bool;
    type Query = ();
    /// The last holder, unless this holder has returned the lease.
    type Answer = Option<u64>;
    type Snapshot = Lease;

    fn apply(&mut self, context: &Context, wish: Wish) -> bool {
        let held = self.0.filter(|held| held.until > context.time());
        match wish {
            Wish::Take(holder) if held.is_none() => {
                self.0 = Some(Held { holder, until: context.time() + LEASE });
                true
            }
            Wish::Return(holder) if held.is_some_and(|held| held.holder == holder) => {
                self.0 = None;
                true
            }
            Wish::Take(_) | Wish::Return(_) => false,
        }
    }

    fn query(&self, _: &Context, (): ()) -> Option<u64> {
        self.0.map(|held| held.holder)
    }

    fn snapshot(&self) -> Lease {
        *self
    }

    fn restore(&mut self, snapshot: Lease) {
        *self = snapshot;
    }
}

/// The last holder, and the true time until which this holder uses its lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct Relied(Option<(u64, Duration)>);

impl Workload for Leases {
    type Machine = Lease;
    type Proposal = Wish;
    type Notes = Relied;

    fn machine() -> Lease {
        Lease::default()
    }

    fn next(_client: u64, chance: &mut Chance) -> Wish {
        let holder = chance.below(HOLDERS);
        if chance.once_in(20) { Wish::Return(holder) } else { Wish::Take(holder) }
    }

    fn query(_client: u64, _chance: &mut Chance) -> QueryOf<Self> {}

    fn check(after: &After<'_, Self>, relied: &mut Relied) -> Result<(), String> {
        if !after.reply {
            return Ok(());
        }
        let Some(Held { holder, .. }) = after.machine.0 else {
            relied.0 = None;
            return Ok(());
        };
        let before = relied.0.replace((holder, after.sent + RELIED_ON));
        match before {
            Some((other, until)) if until > after.now => Err(format!(
                "{holder} got the lease at {:?}, but {other} relies on it until {until:?}",
                after.now
            )),
            _ => Ok(()),
        }
    }
}
