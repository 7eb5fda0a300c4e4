//! The leader's part of a [drain](crate::format::drain).

use bytes::BytesMut;

use super::{Decision, LeaderState, Plan, final_refusal};
use crate::format::codec::{Bincode, Codec};
use crate::format::drain::{DRAINED, Order, RETIRED, Stage, VACATED};
use crate::format::entry::EntryKind;
use crate::format::identity::ClusterId;
use crate::format::link::LinkId;
use crate::format::record::{Number, push_record};
use crate::ports::transport::Outcome;
use crate::ports::transport::refusal::{Code, Refusal};

impl LeaderState {
    /// Makes the leader follow the orders for this cluster.
    pub(crate) fn in_cluster(self, cluster: ClusterId) -> Self {
        LeaderState { cluster, ..self }
    }

    /// Whether timers may fire.
    pub(crate) fn is_open(&self) -> bool {
        self.sessions.drain.stage_in(self.cluster) == Stage::Open
    }

    /// Plans an entry with this order. The caller has seen its version in force.
    pub(in crate::write) fn order_drain(&mut self, order: Order) -> Plan {
        self.sessions.drain.take(order);
        let mut body = BytesMut::new();
        push_record(&mut body, Order::NUMBER, &Bincode::encode(&order).expect("an order is plain data"));
        Plan::without_callers(self.entry(EntryKind::Sessions, Bincode::ID, body.freeze(), 0))
    }

    /// Checks that the stage admits a new command. A client tries again by itself, so a short stop only delays it.
    pub(super) fn check_drain(&self, number: Number) -> Result<(), Decision> {
        let drain = &self.sessions.drain;
        let drained = |reason| Outcome::NotCommitted(Refusal::temporary(reason).with_code(Code::Drained));
        Err(Decision::Refused(match drain.stage_in(self.cluster) {
            _ if drain.is_vacated => final_refusal(VACATED),
            Stage::Open => return Ok(()),
            Stage::Draining if LinkId::of(number).is_some() => return Ok(()),
            Stage::Draining | Stage::Frozen => drained(DRAINED),
            Stage::Retired => drained(RETIRED),
        }))
    }
}
