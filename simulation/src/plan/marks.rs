//! Generates faults at marks.
//!
//! Most rare bugs of a replicated system need two faults: one that begins a failover, and one that interrupts the
//! recovery from it. So a plan has several rounds, each with faults of both kinds.

use super::generate::{fault_duration, unsynced};
use super::load::Load;
use super::{Direction, Effect, Fault, MarkFault, Plan, Request, Rng, Step};

const PROPOSED: &str = "a leader proposes an entry";
const UNANSWERED: &str = "a leader has applied an entry, and has not answered yet";
const JOINT_CONSENSUS: &str = "voters change by joint consensus";

/// The steps by which a cluster gets a new leader.
const ELECTION: &[&str] =
    &["a vote is granted", "a leader proposes its barrier", "a leader is ready for its first command"];

/// The steps by which that leader serves its first clients.
const SERVICE: &[&str] = &["a leader opens a session", PROPOSED, UNANSWERED];

/// The steps by which the old leader catches up.
const CATCH_UP: &[&str] = &[
    "a follower has truncated its log",
    "a received snapshot is durable, but not installed yet",
    "a snapshot is installed from a leader",
];

/// The time from one round to the next.
const ROUND_MS: u64 = 3000;

/// This long after the start of a round, a new leader usually serves.
pub(super) const FAILOVER_MS: u64 = 800;

/// About the time that ten commands take, one after the other.
const SERVICE_MS: u64 = 100;

/// The end of each round is left for catching up.
const CATCH_UP_MS: u64 = 400;

impl Plan {
    /// Adds faults at the library's own marks to a generated plan, as the option `--marks` does.
    ///
    /// A storm of other faults, or a steady stream of commands, often wipes out a rare state before it does harm.
    /// So most of these plans also lose their timed faults, and get another load.
    pub fn with_marks(mut self) -> Plan {
        let mut rng = Rng::new(self.seed, 40);
        let rounds: Vec<u64> = (ROUND_MS / 2..self.length_ms).step_by(ROUND_MS as usize).collect();
        if !rng.once_in(4) {
            self.steps.retain(|step| is_maintenance(&step.fault));
        }
        // Plans with further groups already have busy and idle ones.
        if self.groups.is_none() {
            self.set_load(*rng.one_of(&Load::ALL), &rounds, &mut rng);
        }
        let mut faults = self.at_marks.clone();
        faults.extend(self.steps.iter().filter_map(|step| self.split_during_change(step, &mut rng)));
        faults.extend(rounds.into_iter().flat_map(|from_ms| self.round(from_ms, &mut rng)));
        faults.sort_by_key(|fault| fault.from_ms);
        self.at_marks = faults;
        self
    }

    /// Adds a fault at the first visit of `mark` from the time `from_ms` on. The seed selects its effect.
    #[cfg(madsim)]
    pub(crate) fn aimed_at(self, mark: &str, from_ms: u64) -> Plan {
        let fault = self.random_fault_at(mark, from_ms, &mut Rng::new(self.seed, 41));
        self.with_fault_at_mark(fault)
    }

    /// Begins a failover, and interrupts one or two of its phases.
    fn round(&self, from_ms: u64, rng: &mut Rng) -> Vec<MarkFault> {
        let mut phases = vec![(CATCH_UP, from_ms)];
        match rng.below(4) {
            0 => {}
            1 => phases.push((ELECTION, from_ms)),
            _ => phases.push((SERVICE, from_ms + FAILOVER_MS + rng.below(SERVICE_MS))),
        }
        let mut faults = vec![failover(from_ms, rng)];
        for (marks, from_ms) in phases {
            let mark = *rng.one_of(marks);
            faults.push(self.random_fault_at(mark, from_ms, rng));
        }
        faults
    }

    fn random_fault_at(&self, mark: &str, from_ms: u64, rng: &mut Rng) -> MarkFault {
        let effect = match rng.below(8) {
            0..=2 => Effect::Kill,
            3..=5 => Effect::PowerLoss(unsynced(rng)),
            6 => Effect::Isolate(*rng.one_of(&[Direction::Inwards, Direction::Outwards, Direction::Both])),
            _ => Effect::Cut(1 + rng.below(self.nodes)),
        };
        MarkFault { from_ms, for_ms: fault_duration(rng).min(ROUND_MS / 2), ..MarkFault::new(mark, effect) }
    }

    /// If `step` adds a voter, may split the cluster while it has two sets of voters. The leader stays with the new
    /// voter and a minority of the old ones.
    fn split_during_change(&self, step: &Step, rng: &mut Rng) -> Option<MarkFault> {
        let Fault::OperatorRequest { request, .. } = step.fault else { return None };
        let (Request::AddVoter { node } | Request::Promote { node } | Request::Replace { node, .. }) =
            request
        else {
            return None;
        };
        let old_voters = (1..self.nodes / 2).map(|_| 1 + rng.below(self.nodes));
        let mut fault =
            MarkFault::new(JOINT_CONSENSUS, Effect::Partition(old_voters.chain([node]).collect()));
        fault.from_ms = step.at_ms;
        fault.for_ms = partition_duration(rng);
        (self.all_nodes().contains(&node) && !rng.once_in(4)).then_some(fault)
    }
}

/// Cuts off a leader that has work in progress.
fn failover(from_ms: u64, rng: &mut Rng) -> MarkFault {
    let mark = *rng.one_of(&[PROPOSED, UNANSWERED]);
    let direction = *rng.one_of(&[Direction::Inwards, Direction::Outwards, Direction::Both, Direction::Both]);
    MarkFault { from_ms, for_ms: partition_duration(rng), ..MarkFault::new(mark, Effect::Isolate(direction)) }
}

/// The majority gets time to elect a leader and to commit commands, and the rest gets time to catch up.
fn partition_duration(rng: &mut Rng) -> u64 {
    rng.between(FAILOVER_MS, ROUND_MS - CATCH_UP_MS)
}

/// Whether this is the work of an operator.
fn is_maintenance(fault: &Fault) -> bool {
    fault.is_change()
        || matches!(
            fault,
            Fault::Restart { .. }
                | Fault::RestartAll
                | Fault::Deploy { .. }
                | Fault::Hold { .. }
                | Fault::Release
                | Fault::Rebalance { .. }
                | Fault::Lead { .. }
        )
}
