//! Reads the state with which a lane begins: a snapshot from any replica, or a view of this node's store.

use futures_util::FutureExt;
use lovebird_core::client::subscription::reader::Item;
use lovebird_core::format::position::Position;

use super::{Pump, position_of};
use crate::Kind;
use crate::delivery::outlets::items::ReadStore;
use crate::delivery::outlets::{Failure, Input};

impl Pump {
    /// The state, and the place in the log that follows it. `None` if the pump is stopped.
    pub(super) async fn state(&mut self) -> Result<Option<(Input, Position)>, Failure> {
        // Only a function may have seen a part of the last state. Other destinations get a fresh one, which needs less of the log.
        let is_kept = self.task.feed.definition.kind == Kind::AtLeastOnce;
        if let Some(state) = self.state.take().filter(|_| is_kept) {
            return Ok(Some(self.state.insert(state).clone()));
        }
        let state = match self.task.feed.store.clone() {
            Some(read) => Some(self.read_store(read).await?),
            None => self.read_snapshot().await?,
        };
        self.state = state.clone().filter(|_| is_kept);
        Ok(state)
    }

    async fn read_snapshot(&mut self) -> Result<Option<(Input, Position)>, Failure> {
        let mut reader = self.task.reader().await?.with_state();
        let Some(Item::State { index, version, bytes }) = self.next(&mut reader).await? else {
            return Ok(None);
        };
        reader.accept_state(index);
        Ok(Some((Input::State { index, version, bytes }, position_of(&reader)?)))
    }

    async fn read_store(&mut self, read: ReadStore) -> Result<(Input, Position), Failure> {
        let store = match self.task.place.node().zip(self.task.replica) {
            Some((node, (group, _))) => node.committed_store(group).await,
            None => None,
        };
        let store = store.ok_or_else(|| {
            Failure::Unreadable(
                "it begins with a store, so it must run on a node that holds this group".to_owned(),
            )
        })?;
        let reading = async move {
            let failed = |reason: String| Failure::Unreadable(format!("cannot read the store: {reason}"));
            let (index, items) = store.read(|view| read(view)).map_err(|error| failed(error.to_string()))?;
            Ok((index, items.map_err(failed)?))
        };
        let (index, bytes) = self.task.isolation.run(reading.boxed()).await?;
        let log = self.source().await?.backlog(index, true).await.map_err(Failure::Unreadable)?;
        let end = Position::new(log.end.log(), index, log.time_ns.unwrap_or(0));
        Ok((Input::State { index, version: 0, bytes }, end))
    }
}
