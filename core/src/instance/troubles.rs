//! Puts together the [troubles](crate::monitoring::troubles) of one replica.

use std::sync::Arc;

use super::Instance;
use crate::error::Stopped;
use crate::format::drain::Stage;
use crate::monitoring::troubles::{LookUp, Trouble, Troubles};
use crate::replica::guard::Obstacle;

impl Instance {
    /// All that troubles this replica now. Asks no other node, and wakes no group.
    pub(crate) fn troubles(&self) -> Troubles {
        // Only the first group has a monitor. For any other, the heartbeats between the nodes tell whether it has a leader.
        let lacks_leader = self.consensus.on_demand().is_some() && !self.seems_available();
        // The replica knows these for certain, so they need not wait for the monitor's next sample.
        let own = [
            self.stop.refusal().map(|reason| match reason {
                Stopped::Unconfirmed => Trouble::Behind,
                _ => Trouble::Stopped,
            }),
            (self.replica.stage() == Stage::Retired).then_some(Trouble::Retired),
            self.failed_record(),
            lacks_leader.then_some(Trouble::NoLeader),
        ];
        own.into_iter().flatten().chain(self.replica.telemetry().troubles()).collect()
    }

    /// For the first group: its own troubles, and the alarms of all other groups of the node.
    pub(crate) fn troubles_of_node(&self) -> Troubles {
        self.troubles().iter().chain(self.replica.telemetry().alarms_of_node()).collect()
    }

    /// [`Instance::troubles`] as a function that does not keep the instance alive.
    pub(crate) fn look_up_troubles(self: &Arc<Self>) -> LookUp {
        let instance = Arc::downgrade(self);
        Arc::new(move || instance.upgrade().map(|instance| instance.troubles()).unwrap_or_default())
    }

    /// The trouble of a replica that is blocked at a record that has failed. `None` for any other replica.
    pub(crate) fn failed_record(&self) -> Option<Trouble> {
        let stall = self.replica.gate().stall().filter(|stall| stall.obstacle != Obstacle::Uncleared)?;
        Some(Trouble::FailedRecord(stall.index))
    }
}
