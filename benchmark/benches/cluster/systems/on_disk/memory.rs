//! Lets a node whose state is in memory follow the same orders. An insert replaces the value of a key, and each applied command counts as a row.

use lovebird::status::Role;
use lovebird::{Client, Node};

use super::orders::LocalNode;
use crate::service::{Put, Values};
use crate::system::Outcome;

/// The name on a node's command line.
pub(crate) const MEMORY: &str = "memory";

const KEYS: u64 = 4_096;

pub(super) struct InMemory {
    pub(super) node: Node<Values>,
    pub(super) client: Client<Values>,
}

impl LocalNode for InMemory {
    async fn leads(&self) -> Outcome<bool> {
        Ok(self.node.status().role == Role::Leader)
    }

    async fn create(&self) -> Outcome<()> {
        Ok(())
    }

    async fn has(&self, id: u64) -> Outcome<bool> {
        Ok(self.count().await? > id)
    }

    async fn count(&self) -> Outcome<u64> {
        Ok(self.node.status().applied)
    }

    async fn insert(&self, id: u64, value: Vec<u8>) -> Outcome<()> {
        self.client.propose(Put { key: (id % KEYS) as u32, value: value.into() }).await?;
        Ok(())
    }
}
