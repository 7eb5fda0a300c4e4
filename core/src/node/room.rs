//! The room on the node's disk.

use super::Node;
use crate::ports::room::Room;

impl<S> Node<S> {
    /// The ledger of this node's disk. Use it for large files of your own, such as uploads, so that they never
    /// take the room that the node needs.
    pub fn room(&self) -> Room {
        self.inner.first.room.clone()
    }
}
