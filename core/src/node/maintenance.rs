//! Answers an operator who drains this node before a stop. A drained node votes and serves as before, but gets no leadership by a handover.

use futures_util::future::BoxFuture;

use super::handler::Handler;
use crate::format::identity::GroupId;
use crate::peers::shortage::Shortage;
use crate::ports::transport::{Refusal, TransportResult};

impl Handler {
    pub(super) async fn is_drained(&self, _: GroupId) -> TransportResult<bool> {
        Ok(self.instance.peers.departure.is_leaving())
    }

    pub(super) async fn lacks_room(&self, _: GroupId) -> TransportResult<bool> {
        Ok(self.instance.peers.shortages.own() != Shortage::None)
    }

    pub(super) async fn set_drained(&self, _: GroupId, is_drained: bool) -> TransportResult<()> {
        self.instance.peers.departure.set_drained(is_drained);
        Ok(())
    }

    pub(super) async fn hand_over_all(&self, _: GroupId) -> TransportResult<Result<(), Refusal>> {
        let handing_over: BoxFuture<'_, Result<(), Refusal>> = Box::pin(self.give_up_leaderships());
        Ok(handing_over.await)
    }

    async fn give_up_leaderships(&self) -> Result<(), Refusal> {
        let first = &self.instance;
        if !first.peers.departure.is_leaving() {
            return Err(Refusal::permanent("the node has restarted, or somebody has undone its drain"));
        }
        let groups = self.groups.upgrade();
        if let Some(groups) = &groups {
            groups.replicas.hand_over_all().await;
        }
        if first.leads() {
            // A successor that is behind now may have caught up at the operator's next attempt.
            let handed_over = first.changer.hand_over.run(None).await;
            handed_over.map_err(|refusal| Refusal::temporary(refusal.reason))?;
        }
        let further = groups.map(|groups| groups.replicas.servers()).unwrap_or_default();
        match further.iter().filter(|servers| servers.instance.leads()).count() {
            0 => Ok(()),
            led => Err(Refusal::temporary(format!("the node still leads {led} of its groups"))),
        }
    }
}
