//! Restarts a voter while the leader still has a read lease. The voter has granted this lease, and must remember it after the restart.

use std::time::Duration;

use lovebird_core::ports::runtime;

use super::{Cluster, Crash};
use crate::plan::Direction;

/// This time is long enough to elect a leader, and to replicate the leader's log to all nodes.
const QUIET_PERIOD: Duration = Duration::from_millis(700);

/// For this time, one voter cannot reach the leader. The time is longer than a lease, but so short that the leader continues to lead with
/// the other voter.
const CUT_DURATION: Duration = Duration::from_millis(350);

/// After this time, the leader's lease has ended and another node leads.
const FAILOVER_DURATION: Duration = Duration::from_millis(600);

impl Cluster {
    /// Needs three voters: the leader, voter A and voter B. First, the links between the leader and A are cut for longer than a lease.
    /// After this, A is free to vote for another candidate. Then B restarts, and at the same moment the leader is cut off from all nodes. B
    /// must remember the leader's lease. If B forgets the lease, it may start an election immediately and become the leader, while the old
    /// leader still answers reads.
    ///
    /// Heals all other faults first. Repeats the test `times` times.
    pub(crate) async fn restart_voters(&self, times: u32) {
        self.heal();
        for time in 0..times {
            runtime::sleep(QUIET_PERIOD).await;
            let Some((leader, [restarts, other])) = self.leader_of_three(time) else { continue };
            self.links().cut(leader, other);
            self.links().cut(other, leader);
            runtime::sleep(CUT_DURATION).await;
            self.kill(restarts, Crash::Process);
            self.isolate(leader, Direction::Both);
            self.restart(restarts);
            lovebird_core::sometimes!(
                "a voter restarts while the lease of a leader that is cut off still runs"
            );
            runtime::sleep(FAILOVER_DURATION).await;
            self.heal_partitions();
        }
    }

    /// Returns the leader and the two other voters. Returns `None` if the cluster does not have exactly three voters, or if one of them
    /// does not run. `round` changes the order of the two other voters.
    fn leader_of_three(&self, round: u32) -> Option<(u64, [u64; 2])> {
        let status = self.leader_status()?;
        let voters = status.voters();
        let mut others: Vec<u64> = voters.iter().copied().filter(|id| *id != status.id).collect();
        if round % 2 == 1 {
            others.reverse();
        }
        let all_run = voters.iter().all(|id| self.replica(*id).is_some());
        Some((status.id, others.try_into().ok().filter(|_| all_run)?))
    }
}
