//! A lease with one holder at a time. While a client holds the lease, it does not ask the cluster again. So two clients must never hold the
//! lease at the same true time.

use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::plan::Rng;
use crate::workload::{CheckInput, QueryOf, Workload};

/// Duration of a lease, in log time.
const LEASE: Duration = Duration::from_secs(10);

/// Time for which a holder uses its lease, in true time. The time begins when the holder requests the lease. `USE_DURATION` is much shorter
/// than `LEASE`. Real services do not need such a large margin. But in a simulated run, leaders change often, and log time falls behind a
/// little with each new leader. If all nodes stop, log time later jumps forward to the correct time.
const USE_DURATION: Duration = Duration::from_secs(1);

/// Number of clients that want the lease.
const HOLDERS: u64 = 4;

/// Clients take a lease and return it.
#[derive(Clone, Copy, Debug)]
pub struct Leases;

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCommand {
    /// This holder takes the lease.
    Take(u64),
    /// This holder returns the lease.
    Return(u64),
}

/// The current lease, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease(Option<Grant>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Grant {
    holder: u64,
    until: SystemTime,
}

impl StateMachine for Lease {
    type Command = LeaseCommand;
    /// Whether the request succeeded.
    type Reply = bool;
    type Query = ();
    /// The last holder, unless this holder has returned the lease.
    type Answer = Option<u64>;
    type Snapshot = Lease;

    fn apply(&mut self, context: &Context, command: LeaseCommand) -> bool {
        let grant = self.0.filter(|grant| grant.until > context.time());
        match command {
            LeaseCommand::Take(holder) if grant.is_none() => {
                self.0 = Some(Grant { holder, until: context.time() + LEASE });
                true
            }
            LeaseCommand::Return(holder) if grant.is_some_and(|grant| grant.holder == holder) => {
                self.0 = None;
                true
            }
            LeaseCommand::Take(_) | LeaseCommand::Return(_) => false,
        }
    }

    fn query(&self, _: &Context, (): ()) -> Option<u64> {
        self.0.map(|grant| grant.holder)
    }

    fn snapshot(&self, _version: u32) -> Lease {
        *self
    }

    fn restore(&mut self, _version: u32, snapshot: Lease) {
        *self = snapshot;
    }
}

/// The last holder, and the true time until which this holder uses its lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastHolder(Option<(u64, Duration)>);

impl Workload for Leases {
    type Machine = Lease;
    type Proposal = LeaseCommand;
    type Notes = LastHolder;

    fn machine() -> Lease {
        Lease::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> LeaseCommand {
        let holder = rng.below(HOLDERS);
        if rng.once_in(20) { LeaseCommand::Return(holder) } else { LeaseCommand::Take(holder) }
    }

    fn query(_client: u64, _chance: &mut Rng) -> QueryOf<Self> {}

    fn check(input: &CheckInput<'_, Self>, last_holder: &mut LastHolder) -> Result<(), String> {
        if !input.reply {
            return Ok(());
        }
        let Some(Grant { holder, .. }) = input.machine.0 else {
            last_holder.0 = None;
            return Ok(());
        };
        let before = last_holder.0.replace((holder, input.sent + USE_DURATION));
        match before {
            Some((other, until)) if until > input.now => Err(format!(
                "{holder} got the lease at {:?}, but {other} relies on it until {until:?}",
                input.now
            )),
            _ => Ok(()),
        }
    }
}
