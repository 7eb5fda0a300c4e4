//! Leases with one holder at a time. A timer ends each lease when its time is over.
//!
//! While a client holds the long lease, it does not ask the cluster again. So two clients must never hold it at the same true time. The
//! other leases are short, so that timers are often due, and commands often move or cancel them at the last moment.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use lovebird_core::service::primary_backup::PrimaryBackup;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::plan::Rng;
use crate::workload::{CheckInput, WakeInput, Workload};

/// Duration of each lease, in log time.
const DURATIONS: [Duration; 3] =
    [Duration::from_secs(10), Duration::from_millis(400), Duration::from_millis(60)];

/// The number of the long lease.
const LONG: usize = 0;

/// Time for which a holder uses the long lease, in true time. The time begins when the holder requests the lease. `USE_DURATION` is much
/// shorter than the lease. Real services do not need such a large margin. But in a simulated run, leaders change often, and log time falls
/// behind a little with each new leader. If all nodes stop, log time later jumps forward to the correct time.
const USE_DURATION: Duration = Duration::from_secs(1);

/// Number of clients that want the leases.
const HOLDERS: u64 = 4;

/// Clients take leases, renew them and return them.
#[derive(Clone, Copy, Debug)]
pub struct Leases;

/// A client's request, or its outcome. The first field is the number of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseCommand {
    /// This holder takes the lease, or renews it.
    Take(usize, u64),
    /// This holder returns the lease.
    Return(usize, u64),
    /// In the primary-backup model: the new state of the lease.
    Set(usize, Option<Grant>),
    /// In the primary-backup model: the request has failed.
    Refused,
}

/// The leases that have a holder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grants(BTreeMap<usize, Grant>);

/// The holder of a lease, and the end of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    holder: u64,
    until: SystemTime,
}

impl Grants {
    fn holder(&self, lease: usize) -> Option<u64> {
        self.0.get(&lease).map(|grant| grant.holder)
    }
}

impl StateMachine for Grants {
    type Command = LeaseCommand;
    /// The number of the lease, if the request succeeded.
    type Reply = Option<usize>;
    type Query = usize;
    /// The holder.
    type Answer = Option<u64>;
    type Snapshot = Grants;

    fn apply(&mut self, context: &Context, command: LeaseCommand) -> Option<usize> {
        let LeaseCommand::Set(lease, grant) = self.execute(context, command) else { return None };
        match grant {
            Some(grant) => self.0.insert(lease, grant),
            None => self.0.remove(&lease),
        };
        Some(lease)
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.0.values().map(|grant| grant.until).min()
    }

    fn wake(&mut self, context: &Context) {
        self.0.retain(|_, grant| grant.until > context.time());
    }

    fn query(&self, _: &Context, lease: usize) -> Option<u64> {
        self.holder(lease)
    }

    fn snapshot(&self, _version: u32) -> Grants {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Grants) {
        *self = snapshot;
    }
}

impl PrimaryBackup for Grants {
    type Request = LeaseCommand;

    fn execute(&self, context: &Context, request: LeaseCommand) -> LeaseCommand {
        match request {
            LeaseCommand::Take(lease, holder) if self.holder(lease).is_none_or(|other| other == holder) => {
                LeaseCommand::Set(lease, Some(Grant { holder, until: context.time() + DURATIONS[lease] }))
            }
            LeaseCommand::Return(lease, holder) if self.holder(lease) == Some(holder) => {
                LeaseCommand::Set(lease, None)
            }
            LeaseCommand::Take(..) | LeaseCommand::Return(..) => LeaseCommand::Refused,
            outcome => outcome,
        }
    }
}

/// The last holder of the long lease, and the true time until which this holder uses it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastHolder(Option<(u64, Duration)>);

impl Workload for Leases {
    type Machine = Grants;
    type Proposal = LeaseCommand;
    type Notes = LastHolder;

    const HAS_EQUAL_SNAPSHOTS: bool = true;

    fn machine() -> Grants {
        Grants::default()
    }

    fn next(client: u64, rng: &mut Rng) -> LeaseCommand {
        let (lease, holder) = (Self::query(client, rng), rng.below(HOLDERS));
        if rng.once_in(10) { LeaseCommand::Return(lease, holder) } else { LeaseCommand::Take(lease, holder) }
    }

    fn query(_client: u64, rng: &mut Rng) -> usize {
        rng.below(DURATIONS.len() as u64) as usize
    }

    fn check(input: &CheckInput<'_, Self>, last_holder: &mut LastHolder) -> Result<(), String> {
        if *input.reply != Some(LONG) {
            return Ok(());
        }
        let Some(holder) = input.machine.holder(LONG) else {
            last_holder.0 = None;
            return Ok(());
        };
        let before = last_holder.0.replace((holder, input.sent + USE_DURATION));
        match before {
            Some((other, until)) if other != holder && until > input.now => Err(format!(
                "{holder} got the lease at {:?}, but {other} relies on it until {until:?}",
                input.now
            )),
            _ => Ok(()),
        }
    }

    fn check_wake(input: &WakeInput<'_, Self>, LastHolder(last): &mut LastHolder) -> Result<(), String> {
        match *last {
            Some((holder, until)) if until > input.now && input.machine.holder(LONG).is_none() => {
                Err(format!("the lease ended at {:?}, but {holder} relies on it until {until:?}", input.now))
            }
            _ => Ok(()),
        }
    }
}
