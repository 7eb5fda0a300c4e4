//! How feeds reach the groups: from a node, or from a process that is no node.

use std::sync::{Arc, Mutex};

use lovebird_core::client::{Client, ClientOptions, GroupClient};
use lovebird_core::collections::SmallMap;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::extension::Backlog;
use lovebird_core::ports::transport::{Read, Transport};

use crate::delivery::registry::tails::{NextCarried, Piece};
use crate::delivery::registry::{Answer, Query, Registry};
use crate::{FIRST, lock};

/// A client of any group. Feeds use only calls that do not depend on its type, unless the group is the registry.
pub(crate) type AnyClient = Client<Registry>;

pub(crate) enum Place {
    Node(NodeAccess),
    Outside(Outside),
}

pub(crate) struct Outside {
    transport: Arc<dyn Transport>,
    addresses: Vec<String>,
    options: ClientOptions,
    known: Mutex<SmallMap<String, Groups>>,
}

/// The groups of a name.
#[derive(Clone)]
pub(crate) enum Groups {
    First(AnyClient),
    Named(GroupClient<Registry>),
}

impl Groups {
    pub(crate) fn count(&self) -> u32 {
        match self {
            Groups::First(_) => 1,
            Groups::Named(groups) => groups.count(),
        }
    }

    /// The error is a sentence.
    pub(crate) fn client(&self, number: u32) -> Result<AnyClient, String> {
        match self {
            _ if number >= self.count() => {
                Err(format!("there is no group {number}: the groups are 0 to {}", self.count() - 1))
            }
            Groups::First(client) => Ok(client.clone()),
            Groups::Named(groups) => Ok(groups.group(number)),
        }
    }
}

impl Place {
    pub(crate) fn outside(
        transport: Arc<dyn Transport>,
        addresses: Vec<String>,
        options: ClientOptions,
    ) -> Place {
        Place::Outside(Outside { transport, addresses, options, known: Mutex::default() })
    }

    pub(crate) fn node(&self) -> Option<&NodeAccess> {
        match self {
            Place::Node(node) => Some(node),
            Place::Outside(_) => None,
        }
    }

    pub(crate) fn id(&self) -> Option<NodeId> {
        self.node().map(NodeAccess::id)
    }

    /// The ids of a name's groups, if this is a node that knows them.
    pub(crate) fn ids(&self, name: &str) -> Option<std::ops::Range<GroupId>> {
        let node = self.node()?;
        if name == FIRST { Some(0..1) } else { Some(node.directory()?.names.get(name)?.groups()) }
    }

    pub(crate) fn is_deleted(&self, name: &str) -> bool {
        self.node().and_then(NodeAccess::directory).is_some_and(|directory| directory.is_deleted(name))
    }

    /// Waits some time for a name that the cluster has not created yet. The error is a sentence.
    pub(crate) async fn groups(&self, name: &str) -> Result<Groups, String> {
        let Outside { transport, addresses, options, known } = match self {
            Place::Node(node) if name == FIRST => return Ok(Groups::First(node.client())),
            Place::Node(node) => return node.groups(name).await.map(Groups::Named),
            Place::Outside(outside) => outside,
        };
        if let Some(groups) = lock(known).get(name) {
            return Ok(groups.clone());
        }
        let (transport, addresses) = (transport.clone(), addresses.clone());
        let groups = match name {
            FIRST => Groups::First(Client::discovering(transport, addresses, *options)),
            _ => {
                let connected = GroupClient::connect(transport, addresses, name, *options).await;
                let groups = connected.map_err(|error| error.to_string())?;
                if name == FEEDS_NAME {
                    // The reported cursors count the records of one cluster. They would overwrite those of a restored one.
                    groups.bind_to_cluster();
                }
                Groups::Named(groups)
            }
        };
        Ok(lock(known).entry(name.to_owned()).or_insert(groups).clone())
    }

    /// The registry's commands are safe to repeat. So its client needs no session, whose upkeep would wake the group.
    pub(crate) async fn registry(&self) -> Result<Client<Registry>, String> {
        let advice = |error| {
            format!("{error}; the program of every node must have a feed, or call `NodeBuilder::live_feeds`")
        };
        Ok(self.groups(FEEDS_NAME).await.map_err(advice)?.client(0)?.without_session())
    }

    /// Whether the cluster is a trial, or may be one. A process that is no node asks the cluster in which its pumps have made their claims.
    pub(crate) async fn may_be_trial(&self) -> bool {
        if let Some(node) = self.node() {
            return node.is_trial();
        }
        let Ok(Groups::Named(registry)) = self.groups(FEEDS_NAME).await else { return true };
        registry.cluster_id().await.is_none_or(|id| id.began_as_trial())
            && registry.group(0).is_trial().await.unwrap_or(true)
    }

    /// The next records that a backup has carried for a lane, if any.
    pub(crate) async fn carried(&self, next: NextCarried) -> Result<Option<Piece>, String> {
        let answered = self.registry().await?.query(Query::Carried(next), Read::Linearizable).await;
        let answer = answered.map_err(|error| error.to_string())?.answer;
        Ok(if let Answer::Carried(piece) = answer { Some(piece) } else { None })
    }

    /// Describes a group's log after a record, as this node or any other replica has it. Wakes no group.
    pub(crate) async fn backlog(&self, name: &str, number: u32, after: u64) -> Result<Backlog, String> {
        match self.ids(name).and_then(|mut ids| self.node()?.backlog(ids.nth(number as usize)?, after)) {
            Some(backlog) => Ok(backlog),
            None => self.groups(name).await?.client(number)?.backlog(after, false).await,
        }
    }
}
