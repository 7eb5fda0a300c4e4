//! Sheds load by time. The leader knows what a command costs ([`Cost`]), and keeps three amounts of work short:
//!
//! 1. **An entry** holds the commands of [`ENTRY_TIME`]. A single proposal may have twice as many, and the leader puts off its rest.
//! 2. **The log** gets no further entry while the replica has [`AHEAD_MAX`] of work before it. So the replica is never idle, and neither
//!    a linearizable query nor the next leader waits long.
//! 3. **The queue** keeps the proposals of [`QUEUE_TIME`], if they can meet their deadlines. The leader puts off the others at once.
//!
//! To put a command off is to refuse it for now, without a look at it. So the refusal says nothing about earlier attempts. The command
//! then waits in its client, which keeps its session's order, backs off, and knows whether the caller is still there.

use std::time::Duration;

use super::Proposer;
use crate::planted::{self, Bug};
use crate::ports::access::Rejection;
use crate::ports::limits::ITEM_BYTES;
use crate::ports::runtime::Instant;
use crate::ports::transport::Outcome;
use crate::ports::transport::refusal::Refusal;
use crate::replica::cost::Cost;
use crate::write::proposal::Proposal;

pub(crate) const ENTRY_TIME: Duration = Duration::from_millis(150);
const AHEAD_MAX: Duration = Duration::from_millis(100);
const QUEUE_TIME: Duration = Duration::from_millis(500);

/// The work that one leader has proposed.
pub(super) struct Workload<'a> {
    proposer: &'a Proposer,
    /// What a primary's requests cost, before their outcomes are applied.
    pub(super) executing: Cost,
    /// The log index of the last proposed record.
    proposed: u64,
    /// When the replica would have applied that record if each entry were committed at once.
    done_at: Instant,
}

impl Workload<'_> {
    pub(super) fn of(proposer: &Proposer) -> Workload<'_> {
        Workload { proposer, executing: Cost::default(), proposed: 0, done_at: Instant::now() }
    }

    /// Notes an entry with this number of records, the last of which has the log index `proposed`.
    pub(super) fn add(&mut self, records: u32, proposed: u64, now: Instant) {
        let replica = &self.proposer.replica;
        let cost = replica.cost();
        let in_flight = cost.of(proposed.saturating_sub(replica.reached()));
        self.proposed = proposed;
        self.done_at = (self.done_at.max(now) + cost.of(records.into())).min(now + in_flight);
    }

    /// The time for which a new entry would wait for the replica.
    fn ahead(&self) -> Duration {
        let Proposer { replica, consensus, log, .. } = self.proposer;
        let cost = replica.cost();
        let work_up_to = |index: u64| cost.of(index.saturating_sub(replica.reached()));
        let in_flight = work_up_to(self.proposed);
        if in_flight < AHEAD_MAX {
            return in_flight;
        }
        // Between distant nodes, most entries in flight are still on their way, and the replica works meanwhile.
        let committed = consensus.committed().and_then(|entry| log.numbering_at(entry.raft_index));
        let waiting = work_up_to(committed.map_or(0, |numbering| numbering.last_index));
        Instant::now().until(self.done_at).max(waiting).min(in_flight)
    }

    /// Whether the log may get another entry.
    pub(super) fn has_room(&self) -> bool {
        planted::is(Bug::AdmitEverything) || self.ahead() < AHEAD_MAX
    }

    fn cost(&self) -> Cost {
        std::cmp::max_by_key(self.proposer.replica.cost(), self.executing, |cost| cost.of(1))
    }

    /// The most commands that the next entry should hold.
    pub(super) fn entry_commands(&self) -> u32 {
        if planted::is(Bug::AdmitEverything) { u32::MAX } else { self.cost().commands_in(ENTRY_TIME) }
    }

    /// Puts off the queued proposals that would wait too long.
    pub(super) fn shed(&self) {
        let Proposer { queue, replica, .. } = self.proposer;
        let cost = self.cost();
        // A queue's weight has a fixed part for each record.
        if cost.of((queue.weight() / ITEM_BYTES) as u64) < ENTRY_TIME || planted::is(Bug::AdmitEverything) {
            return;
        }
        let begin = Instant::now() + self.ahead();
        let entry_commands = self.entry_commands();
        let mut kept = Duration::ZERO;
        let put_off = queue.remove_if(|proposal: &Proposal, ()| {
            let commands = if proposal.may_be_divided() {
                proposal.count.min(entry_commands.saturating_mul(2))
            } else {
                proposal.count
            };
            let work = cost.of(commands.into());
            // The first one always stays, so that the replica has work however slow the commands are.
            let is_late = kept >= QUEUE_TIME || (!kept.is_zero() && begin + kept + work > proposal.deadline);
            let leaves = is_late && proposal.may_be_put_off();
            if !leaves {
                kept += work;
            }
            leaves
        });
        if !put_off.is_empty() {
            crate::sometimes!("a busy leader puts off queued commands");
            let refusal = Refusal::overloaded();
            replica.telemetry().reject(Rejection::QueueFull, put_off.len() as u64, &refusal.reason);
            for proposal in put_off {
                proposal.finish(Outcome::NotCommitted(refusal.clone()));
            }
        }
    }
}
