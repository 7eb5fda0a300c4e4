//! The client of a service that is split into groups.

mod batch;
mod lazy;
mod routes;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use super::{Answered, Client, ClientOptions, Committed, Key, OnceKey};
use crate::error::{Cause, GroupsError, ProposeError, QueryError};
use crate::format::directory::{Directory, group_of};
use crate::ports::transport::{Read, Transport};
use crate::service::Service;
pub use lazy::LazyGroups;
pub(crate) use routes::NameClients;

/// A command or a query that belongs to one key. The key chooses the group ([`group_of`]).
#[doc(alias("shard_key", "partition_key"))]
pub trait Keyed {
    /// The key. Return the same bytes for the same thing in every build. Otherwise its commands go to different groups.
    fn key(&self) -> &[u8];

    /// Whether the value concerns more than one of `count` groups. It is then refused, and not sent to the group of its key.
    #[doc(hidden)]
    fn spans_groups(&self, _count: u32) -> bool {
        false
    }
}

/// The number of a command's group, among `count` groups.
#[doc(hidden)]
pub fn group_of_command(command: &impl Keyed, count: u32) -> Result<u32, ProposeError> {
    if command.spans_groups(count) {
        let reason = "the command's keys belong to different groups, which cannot change in one step: send one command to each";
        return Err(super::refused(reason.to_owned()));
    }
    Ok(group_of(command.key(), count))
}

impl Keyed for String {
    fn key(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// A handle to use all groups of one name. It finds the group of each command by its [key](Keyed), and the leader of that group.
///
/// Each group has its own log. So commands with the same key have one order, and commands in different groups have none. A log index
/// means something only within its group.
///
/// The handle keeps one [`Client`] for each group that it has used, with a session of its own. Cheap to clone: all clones share these
/// clients, and one connection to each node.
///
/// ```no_run
/// # use lovebird_core::{client::{GroupClient, Keyed}, service::Service};
/// # async fn example<S: Service<Proposal: Keyed>>(orders: GroupClient<S>, order: S::Proposal) -> Result<(), Box<dyn std::error::Error>> {
/// let committed = orders.propose(order).await?;
/// // Everything else that a client can do, it does for one group.
/// let mut log = orders.for_key(b"customer-17").subscribe(1);
/// # Ok(())
/// # }
/// ```
#[doc(alias("sharded_client"))]
pub struct GroupClient<S> {
    clients: Arc<NameClients>,
    timeout: Duration,
    types: PhantomData<fn() -> S>,
}

impl<S> Clone for GroupClient<S> {
    fn clone(&self) -> Self {
        GroupClient { clients: self.clients.clone(), timeout: self.timeout, types: PhantomData }
    }
}

impl<S> std::fmt::Debug for GroupClient<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupClient").field("name", &self.clients.name).finish_non_exhaustive()
    }
}

impl<S: Service> GroupClient<S> {
    pub(crate) fn of(clients: Arc<NameClients>) -> Self {
        GroupClient { timeout: clients.options.timeout, clients, types: PhantomData }
    }

    /// The same handle with the types of another service.
    #[doc(hidden)]
    pub fn retyped<T>(self) -> GroupClient<T> {
        GroupClient { clients: self.clients, timeout: self.timeout, types: PhantomData }
    }

    /// Makes this client and its clones refuse a restored cluster, even if that has the same groups.
    #[doc(hidden)]
    pub fn bind_to_cluster(&self) {
        self.clients.bind_to_cluster();
    }

    /// The cluster that this client uses. `None` before its first call, and for the client of a node.
    #[doc(hidden)]
    pub async fn cluster_id(&self) -> Option<crate::format::identity::ClusterId> {
        self.clients.cluster_id().await
    }

    /// Looks up `name` in the directory of the cluster at `addresses`. The client finds the other nodes by itself, and follows the groups
    /// when they move. `lovebird::shards::connect_groups` calls this for you.
    ///
    /// A new cluster needs a moment to create its groups. This function waits for that, up to 30 s.
    ///
    /// # Errors
    /// [`GroupsError`] says whether the name is unknown or the cluster did not answer.
    ///
    /// # Panics
    /// Panics if `addresses` is empty.
    pub async fn connect(
        transport: Arc<dyn Transport>,
        addresses: impl IntoIterator<Item = String>,
        name: &str,
        options: ClientOptions,
    ) -> Result<Self, GroupsError> {
        let addresses = addresses.into_iter().collect();
        NameClients::connect(transport, addresses, name.to_owned(), options, None).await.map(Self::of)
    }

    /// Number of groups. It never changes.
    pub fn count(&self) -> u32 {
        self.clients.count()
    }

    /// The cluster's directory. This client asks for a newer one once a second.
    pub fn directory(&self) -> Arc<Directory> {
        self.clients.directory()
    }

    /// The number of the group that owns `key`, from 0.
    pub fn number_of(&self, key: &[u8]) -> u32 {
        group_of(key, self.count())
    }

    /// The client of the group with this number. Use it to subscribe, or to ask each group a query.
    ///
    /// # Panics
    /// Panics if `number` is not less than [`GroupClient::count`].
    pub fn group(&self, number: u32) -> Client<S> {
        Client { timeout: self.timeout, ..Client::of(self.clients.core(number)) }
    }

    /// The client of the group that owns `key`.
    pub fn for_key(&self, key: &[u8]) -> Client<S> {
        self.group(self.number_of(key))
    }

    /// Returns a handle with the given timeout for commands and queries. The new handle shares everything else with this handle.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        GroupClient { timeout, ..self.clone() }
    }

    /// Proposes a command to the group of its key. It takes effect once, as with [`Client::propose`].
    ///
    /// # Errors
    /// The errors of [`Client::propose`]. A command beyond the [limits](crate::format::directory::GroupLimits) of the name ends with
    /// [`ProposeError::NotCommitted`], which is then retryable.
    pub async fn propose(&self, proposal: S::Proposal) -> Result<Committed<S::Reply>, ProposeError>
    where
        S::Proposal: Keyed,
    {
        let client = self.group(group_of_command(&proposal, self.count())?);
        client.propose(proposal).await
    }

    /// Like [`Client::propose_as`], in the group of the command. Each group remembers its own keys.
    ///
    /// # Errors
    /// As there.
    pub async fn propose_as(
        &self,
        key: &Key,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError>
    where
        S::Proposal: Keyed,
    {
        let client = self.group(group_of_command(&proposal, self.count())?);
        client.propose_as(key, proposal).await
    }

    /// Like [`Client::propose_as_for_request`], in the group of the command.
    ///
    /// # Errors
    /// As there.
    pub async fn propose_as_for_request(
        &self,
        key: &Key,
        request: &[u8],
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError>
    where
        S::Proposal: Keyed,
    {
        let client = self.group(group_of_command(&proposal, self.count())?);
        client.propose_as_for_request(key, request, proposal).await
    }

    /// Like [`Client::propose_once`], in the group of the command. Each group remembers its own keys.
    ///
    /// # Errors
    /// As there.
    pub async fn propose_once(
        &self,
        key: &OnceKey,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError>
    where
        S::Proposal: Keyed,
    {
        let client = self.group(group_of_command(&proposal, self.count())?);
        client.propose_once(key, proposal).await
    }

    /// Asks the group of the query's key.
    ///
    /// # Errors
    /// The errors of [`Client::query`].
    pub async fn query(&self, query: S::Query, read: Read) -> Result<Answered<S::Answer>, QueryError>
    where
        S::Query: Keyed,
    {
        let client = self.for_query(&query)?;
        client.query(query, read).await
    }

    /// The client of the group that can answer this query.
    pub(super) fn for_query(&self, query: &impl Keyed) -> Result<Client<S>, QueryError> {
        if query.spans_groups(self.count()) {
            let reason = "the query concerns several groups: ask each of them".to_owned();
            return Err(QueryError::Unavailable { reason, cause: Cause::Refused, applied: None });
        }
        Ok(self.for_key(query.key()))
    }
}
