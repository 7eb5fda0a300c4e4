//! Writes the order of a [drain](crate::format::drain).

use super::changer::Changer;
use super::version_upgrade::VersionChange;
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::drain::Order;
use crate::format::versions::DRAIN_VERSION;
use crate::ports::transport::calls;
use crate::ports::transport::refusal::Refusal;

impl Changer {
    /// Writes the order if this node leads. Otherwise asks the leader. Returns the order that is in force afterwards.
    pub(crate) async fn drain(&self, order: Order) -> Result<Order, Refusal> {
        match self.other_leader()? {
            None => self.write_drain(order).await,
            Some((leader, node)) => {
                self.ask_leader(leader, calls::write_drain(&*node, self.peers.route(leader), order)).await
            }
        }
    }

    /// The leader's part of [`Changer::drain`].
    pub(crate) async fn write_drain(&self, order: Order) -> Result<Order, Refusal> {
        if order.cluster != self.replica.cluster() {
            return Err(Refusal::permanent("another cluster now answers at this address"));
        }
        if self.peers.route(self.peers.local()).group == DIRECTORY_GROUP {
            return Err(Refusal::permanent("the directory cannot be drained"));
        }
        let _awake = self.consensus.keep_awake();
        self.hand_over.confirm_leadership().await?;
        self.require_version(DRAIN_VERSION, "a reshape needs")?;
        self.write_version_entry(VersionChange::Drain(order)).await?;
        Ok(self.replica.drain().order)
    }
}
