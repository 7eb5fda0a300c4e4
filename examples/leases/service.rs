//! The service: leases that expire, and a lottery. If the service used the node's own clock or random numbers, the replicas would differ.
//! So the service uses the log time and the random numbers of [`Context`]. Every replica and every replay gets the same values, because the
//! values come from the log. A timer ends each lease.
//!
//! Log time goes on during an outage, when no holder can renew its lease. So the service grants a grace after one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Requests a lease, or extends it.
    Acquire { lease: String, holder: String, duration: Duration },
    /// Returns a lease before it expires.
    Release { lease: String, holder: String },
    /// Adds the holder to the participants of the next draw.
    Enter { holder: String },
    /// Draws a winner from all participants. After the draw, the list of participants is empty.
    Draw,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The holder has the lease until this time. Each new token is higher than all earlier tokens. A protected resource should remember the
    /// highest token that it has seen, and refuse lower tokens. Then a former holder can do no harm, even if this holder has not noticed
    /// that its lease has ended.
    Granted { until: SystemTime, token: u64 },
    /// Another holder has the lease until this time.
    Held { by: String, until: SystemTime },
    /// The command succeeded.
    Done,
    /// The winner of the draw; `None` if there were no participants.
    Drawn(Option<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub holder: String,
    pub until: SystemTime,
    pub token: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    leases: BTreeMap<String, Lease>,
    /// The end and the name of each lease, the earliest end first.
    ends: BTreeSet<(SystemTime, String)>,
    entered: BTreeSet<String>,
    /// The term of the last record.
    term: u64,
}

/// The longest lease. Without a limit, adding the duration to the time could panic, and a panic in `apply` stops every node.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// After an outage, each holder has at least this long to renew its lease.
pub const GRACE: Duration = Duration::from_secs(10);

/// A timer that is later than this has met an outage.
const DELAY_MAX: Duration = Duration::from_secs(1);

impl Leases {
    /// A new term shows an election. A late timer shows an outage after which the same node leads.
    fn grant_grace_after_outage(&mut self, context: &Context) {
        let has_new_leader = std::mem::replace(&mut self.term, context.term()) != context.term();
        let is_late = self.next_wake().is_some_and(|due| context.time() > due + DELAY_MAX);
        if has_new_leader || is_late {
            let until = context.time() + GRACE;
            for (name, lease) in self.leases.iter_mut().filter(|(_, lease)| lease.until < until) {
                self.ends.remove(&(lease.until, name.clone()));
                self.ends.insert((until, name.clone()));
                lease.until = until;
            }
        }
    }

    fn end(&mut self, lease: String) {
        if let Some(held) = self.leases.remove(&lease) {
            self.ends.remove(&(held.until, lease));
        }
    }
}

impl StateMachine for Leases {
    type Command = Command;
    type Reply = Reply;
    type Query = String;
    type Answer = Option<Lease>;
    type Snapshot = Leases;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        self.grant_grace_after_outage(context);
        match command {
            Command::Acquire { lease, holder, duration } => {
                if let Some(held) = self.leases.get(&lease).filter(|held| held.holder != holder) {
                    return Reply::Held { by: held.holder.clone(), until: held.until };
                }
                let (until, token) = (context.time() + duration.min(DURATION_MAX), context.index());
                self.end(lease.clone());
                self.ends.insert((until, lease.clone()));
                self.leases.insert(lease, Lease { holder, until, token });
                Reply::Granted { until, token }
            }
            Command::Release { lease, holder } => {
                if self.leases.get(&lease).is_some_and(|held| held.holder == holder) {
                    self.end(lease);
                }
                Reply::Done
            }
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
        self.ends.first().map(|(until, _)| *until)
    }

    fn wake(&mut self, context: &Context) {
        self.grant_grace_after_outage(context);
        while let Some((_, lease)) = self.ends.first().filter(|(until, _)| *until <= context.time()) {
            self.end(lease.clone());
        }
    }

    fn query(&self, _: &Context, lease: String) -> Option<Lease> {
        self.leases.get(&lease).cloned()
    }

    fn snapshot(&self, _version: u32) -> Leases {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Leases) {
        *self = snapshot;
    }
}
