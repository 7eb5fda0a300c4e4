//! Keeps the limits of a name ([`GroupLimits`]). The leader asks the door before a new command enters the log.
//!
//! The leader first looks for duplicates. So a retry of a committed command always gets its reply, even at a limit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::metrics::Counter;

use crate::format::directory::{FEEDS_NAME, GroupLimits};
use crate::ports::runtime::{Instant, lock};
use crate::ports::transport::Outcome;
use crate::ports::transport::refusal::{Code, Refusal};

/// After refusing a command, a leader waits this long before it takes the next commands. An empty entry confirms each batch of
/// refusals. Without the pause, callers that retry at once would flood the disk with these entries.
const PAUSE: Duration = Duration::from_millis(100);

/// The rates of one name on one node. All of its groups share them.
#[derive(Debug)]
pub(crate) struct NameQuota {
    name: String,
    refusals: Counter,
    state: Mutex<Credit>,
}

/// Two token buckets. A bucket may go below zero, so that a command larger than the bucket can pass.
#[derive(Clone, Copy, Debug)]
struct Credit {
    limits: GroupLimits,
    /// The part of the name's groups that this node leads.
    share: f64,
    commands: f64,
    bytes: f64,
    at: Instant,
}

impl Credit {
    fn refill(&mut self, now: Instant) {
        let seconds = std::mem::replace(&mut self.at, now).until(now).as_secs_f64();
        let fill = |level: f64, limit: Option<u64>| {
            let rate = limit.map_or(f64::INFINITY, |limit| limit as f64 * self.share);
            if rate.is_finite() { (level + rate * seconds).min(rate) } else { rate }
        };
        self.commands = fill(self.commands, self.limits.commands_per_second);
        self.bytes = fill(self.bytes, self.limits.bytes_per_second);
    }
}

impl NameQuota {
    pub(crate) fn new(name: String, refusals: Counter) -> Self {
        let (limits, at, full) = (GroupLimits::default(), Instant::now(), f64::INFINITY);
        NameQuota {
            name,
            refusals,
            state: Mutex::new(Credit { limits, share: 1.0, commands: full, bytes: full, at }),
        }
    }

    /// Sets the limits, and the part of the name's groups that this node leads.
    pub(crate) fn set(&self, limits: GroupLimits, share: f64) {
        let mut credit = lock(&self.state);
        (credit.limits, credit.share) = (limits, share);
    }
}

/// The limits of one group.
#[derive(Debug)]
pub(crate) struct Door {
    quota: Arc<NameQuota>,
    /// Whether the state has outgrown its limit.
    is_full: AtomicBool,
    refused_at: Mutex<Option<Instant>>,
}

impl Door {
    pub(crate) fn new(quota: Arc<NameQuota>) -> Self {
        Door { quota, is_full: AtomicBool::new(false), refused_at: Mutex::default() }
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether the commands of this group let the node free room: the checkpoints of feeds release the log.
    pub(super) fn frees_room(&self) -> bool {
        self.quota.name == FEEDS_NAME
    }

    /// The time for which the leader should take no commands.
    pub(super) fn pause(&self) -> Option<Duration> {
        lock(&self.refused_at).take().map(|at| Instant::now().until(at + PAUSE))
    }

    /// Returns the allowance for one batch.
    pub(super) fn allowance(self: &Arc<Self>) -> Allowance {
        let mut credit = lock(&self.quota.state);
        credit.refill(Instant::now());
        let is_full = self.is_full.load(Ordering::Relaxed);
        Allowance {
            door: self.clone(),
            credit: *credit,
            is_full,
            commands: 0.0,
            bytes: 0.0,
            refusals: 0,
            is_spent: false,
        }
    }
}

/// Counts the commands of one batch. Dropping it charges them to the name.
pub(super) struct Allowance {
    door: Arc<Door>,
    credit: Credit,
    is_full: bool,
    commands: f64,
    bytes: f64,
    refusals: u64,
    /// Whether the door has refused a command for a reason that applies to all clients.
    is_spent: bool,
}

impl Allowance {
    /// Refuses the next command if a limit is reached.
    pub(super) fn check(&mut self) -> Result<(), Outcome> {
        let limits = self.credit.limits;
        let verdict = match () {
            () if self.is_full => {
                self.refuse(limits.state_bytes, "bytes of state; an operator must raise it")
            }
            () if self.commands >= self.credit.commands => {
                self.refuse(limits.commands_per_second, "commands a second; try again later")
            }
            () if self.bytes >= self.credit.bytes => {
                self.refuse(limits.bytes_per_second, "bytes a second; try again later")
            }
            () => Ok(()),
        };
        self.is_spent |= verdict.is_err();
        verdict
    }

    /// Counts a command that enters the log.
    pub(super) fn spend(&mut self, bytes: usize) {
        (self.commands, self.bytes) = (self.commands + 1.0, self.bytes + bytes as f64);
    }

    /// Refuses a new session if `open` sessions have reached the limit. Otherwise its opening of this size counts like a command.
    pub(super) fn admit_session(&mut self, open: usize, bytes: usize) -> Result<(), Outcome> {
        let reached = self.credit.limits.sessions.filter(|limit| open as u64 >= *limit);
        self.refuse(reached, "sessions in a group; try again when one has expired")?;
        self.check()?;
        self.spend(bytes);
        Ok(())
    }

    fn refuse(&mut self, limit: Option<u64>, unit: &str) -> Result<(), Outcome> {
        let Some(limit) = limit else { return Ok(()) };
        crate::sometimes!("a leader refuses a command at a limit of its name");
        self.refusals += 1;
        let reason = format!("{} has reached its limit of {limit} {unit}", self.door.quota.name);
        Err(Outcome::NotCommitted(Refusal::permanent(reason).with_code(Code::LimitReached)))
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        let mut credit = lock(&self.door.quota.state);
        (credit.commands, credit.bytes) = (credit.commands - self.commands, credit.bytes - self.bytes);
        drop(credit);
        if self.is_spent {
            *lock(&self.door.refused_at) = Some(Instant::now());
        }
        if self.refusals > 0 {
            self.door.quota.refusals.increment(self.refusals);
        }
    }
}
