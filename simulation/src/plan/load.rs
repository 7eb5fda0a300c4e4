//! The shapes of the clients' load. Each shape leaves a deposed leader in another state.

use super::generate::FIRST_CLIENT;
use super::marks::FAILOVER_MS;
use super::{Client, Op, OpKind, Plan, ReadKind, Rng};

/// With this timeout, a caller still waits when a partition heals.
const LONG_TIMEOUT_MS: u64 = 6000;

/// The commands of one burst. Two bursts are enough for a snapshot and a purge of the log.
const BURST_MIN: u64 = 80;
const BURST_MAX: u64 = 200;

/// A wave has this many single commands for each node. They fill a leader's pipeline.
const SINGLE_COMMANDS: u64 = 4;

/// All commands of a wave are sent within this time.
const WAVE_MS: u64 = 30;

/// A visitor sends fewer commands than this.
const VISITOR_COMMANDS_MAX: u64 = 30;

#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    /// The usual clients send all the time. A leader that is cut off notices this at once.
    Steady,
    /// All nodes get many commands at the same moment, and then none for a while. So a few entries cause a
    /// snapshot, which overtakes the entries that a deposed leader has in flight.
    Waves,
    /// One client after the other connects, sends a few commands, and leaves. A leader that is cut off may get no
    /// command for a long time, and so does not notice that its state is outdated.
    Visitors,
}

impl Load {
    pub(super) const ALL: [Load; 3] = [Load::Steady, Load::Waves, Load::Visitors];
}

impl Plan {
    /// Replaces the clients. They are active at each of the times in `rounds`.
    pub(super) fn set_load(&mut self, load: Load, rounds: &[u64], rng: &mut Rng) {
        match load {
            Load::Steady => {}
            Load::Waves => self.clients = (1..=self.nodes).map(|node| waves(node, rounds, rng)).collect(),
            Load::Visitors => self.clients = vec![visitors(rounds, rng)],
        }
    }
}

fn waves(node: u64, rounds: &[u64], rng: &mut Rng) -> Client {
    // The first command opens the session.
    let mut ops = vec![Op { pause_ms: 0, seed: rng.any(), kind: OpKind::Propose }];
    for from_ms in rounds {
        let mut kinds = vec![
            OpKind::Burst { commands: rng.between(BURST_MIN, BURST_MAX) },
            OpKind::Read(ReadKind::Linearizable),
        ];
        kinds.extend((0..SINGLE_COMMANDS).map(|_| *rng.one_of(&[OpKind::Propose, OpKind::NoSession])));
        for kind in kinds {
            ops.push(Op { pause_ms: from_ms + rng.below(WAVE_MS), seed: rng.any(), kind });
        }
    }
    Client { only_node: Some(node), ..patient_client(FIRST_CLIENT + node - 1, ops) }
}

/// In each round, one visitor meets the old leader, and one the new leader.
fn visitors(rounds: &[u64], rng: &mut Rng) -> Client {
    let mut ops = Vec::new();
    for at_ms in rounds.iter().flat_map(|from_ms| [*from_ms, from_ms + FAILOVER_MS]) {
        let commands = rng.between(1, VISITOR_COMMANDS_MAX);
        for kind in [OpKind::NewSession { commands }, OpKind::Read(ReadKind::Linearizable)] {
            ops.push(Op { pause_ms: at_ms, seed: rng.any(), kind });
        }
    }
    patient_client(FIRST_CLIENT, ops)
}

/// Each operation gets a caller of its own, so that it does not wait for an earlier one.
fn patient_client(address: u64, ops: Vec<Op>) -> Client {
    let callers = ops.into_iter().map(|op| vec![op]).collect();
    Client {
        address,
        group: 0,
        from_ms: 0,
        timeout_ms: LONG_TIMEOUT_MS,
        may_expire: false,
        only_node: None,
        callers,
    }
}
