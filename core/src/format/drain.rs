//! A *drain* stops the writes of a group, so that a reshape can copy it. **This is a data format.**
//!
//! | stage | commands of clients, and timers | commands of links | queries |
//! |---|---|---|---|
//! | `Open` | yes | yes | yes |
//! | `Draining` | no | yes | yes |
//! | `Frozen` | no | no | yes |
//! | `Retired` | no | no | no |
//!
//! In every stage, a repeated command gets its first reply. Each change of the stage is an entry of the log, so it
//! survives restarts. It names its cluster, so a cluster that is made from a backup of a drained one is open.

use serde::{Deserialize, Serialize};

use super::identity::ClusterId;
use super::record::Number;

/// What a group still does. See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// Everything.
    #[default]
    Open,
    /// It finishes the work that its links have begun.
    Draining,
    /// Its state no longer changes.
    Frozen,
    /// Another cluster may have taken over.
    Retired,
}

/// An operator's order to enter a stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The cluster in which it counts.
    pub cluster: ClusterId,
    /// A group takes only an order with a higher turn than its last one. So late and repeated orders do no harm.
    pub turn: u64,
    /// A random number, by which the sender tells its order from another one of the same turn.
    pub sender: u64,
    /// The stage.
    pub stage: Stage,
}

impl Order {
    /// In a `Sessions` entry, the record with this number holds an order. An opening never has a number.
    pub(crate) const NUMBER: Number = Number { session: 1, sequence: 2, window: 0 };
}

/// What a group stores of all this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The last order that it has taken.
    pub order: Order,
    /// Whether a reshape has moved the service out of this group, which is the first one. That lasts for ever.
    pub is_vacated: bool,
}

/// The refusal of a group whose service has moved.
pub(crate) const VACATED: &str =
    "a reshape has moved this service into groups: connect to them by their name";

/// The refusal in the stages `Draining` and `Frozen`.
pub(crate) const DRAINED: &str = "the service has stopped for a reshape: try again later. If no reshape runs, an operator must repeat or abort it";

/// The refusal in the stage `Retired`.
pub(crate) const RETIRED: &str =
    "a reshape has replaced this cluster: its nodes must restart on the new data";

impl Drain {
    /// The stage of the group in this cluster.
    pub fn stage_in(&self, cluster: ClusterId) -> Stage {
        if self.order.cluster == cluster { self.order.stage } else { Stage::Open }
    }

    pub(crate) fn take(&mut self, order: Order) {
        if order.turn > self.order.turn {
            self.order = order;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(turn: u64, stage: Stage) -> Order {
        Order { cluster: ClusterId(7), turn, sender: 1, stage }
    }

    #[test]
    fn a_late_order_does_not_undo_an_abort() {
        let mut drain = Drain::default();
        for late in [order(1, Stage::Draining), order(3, Stage::Open), order(2, Stage::Frozen)] {
            drain.take(late);
        }
        drain.take(order(3, Stage::Retired));
        assert_eq!(drain.stage_in(ClusterId(7)), Stage::Open);
    }

    #[test]
    fn a_restored_cluster_is_open() {
        let drain = Drain { order: order(1, Stage::Retired), is_vacated: false };
        assert_eq!(drain.stage_in(ClusterId(7)), Stage::Retired);
        assert_eq!(drain.stage_in(ClusterId(8)), Stage::Open);
    }
}
