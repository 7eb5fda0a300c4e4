//! Creates clients and operators that reach a cluster over the network.

use std::sync::Arc;

use lovebird_core::client::operator::Operator;
use lovebird_core::client::{Client, ClientOptions, GroupClient, LazyGroups};
use lovebird_core::collections::SharedSort;
use lovebird_core::error::{GroupsError, StartError};
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_feeds::Feed;
use lovebird_feeds::runner::Plan;
use lovebird_transport::{GrpcTransport, Security, Tls};

/// Creates a client of the cluster with this name, without TLS. `addresses` contains the addresses of some or all nodes.
///
/// The client begins with a random node, so that many clients spread over the nodes. If that node fails, the client tries the next one.
/// It finds the other members by itself, also those that are added later. Nodes of a cluster with another name refuse the client.
///
/// ```no_run
/// # use lovebird::{Client, ProposeError, Service};
/// # async fn example<S: Service<Proposal = u64>>() -> Result<(), ProposeError> {
/// let client: Client<S> = lovebird::connect("orders", ["127.0.0.1:7001", "127.0.0.1:7002"]);
/// client.propose(5).await?;
/// # Ok(())
/// # }
/// ```
///
/// Call this within a tokio runtime. The function returns at once, and the client connects in the background.
///
/// # Panics
/// If `addresses` is empty.
pub fn connect<S: Service>(
    cluster: &str,
    addresses: impl IntoIterator<Item = impl Into<String>>,
) -> Client<S> {
    client(Security::Plaintext, cluster, addresses.into_iter().map(Into::into).collect())
}

/// Like [`connect`], but with TLS. The client talks only to nodes of the cluster that its certificate names.
///
/// # Panics
/// If `addresses` is empty.
pub fn connect_tls<S: Service>(
    tls: Tls,
    addresses: impl IntoIterator<Item = impl Into<String>>,
) -> Client<S> {
    let cluster = tls.cluster();
    client(Security::Tls(tls), &cluster, addresses.into_iter().map(Into::into).collect())
}

fn client<S: Service>(security: Security, cluster: &str, addresses: Vec<String>) -> Client<S> {
    Client::discovering(
        Arc::new(GrpcTransport::with_security(security)),
        shuffled(addresses),
        options(cluster),
    )
}

/// Creates a client for the groups of `name`, without TLS. `S` is the type of their state machine. `addresses` contains the addresses of
/// some or all nodes. The client finds the other nodes, and the leader of each group.
///
/// A new cluster needs a moment to create its groups. This function waits for that, up to 30 s.
///
/// # Errors
/// [`GroupsError`] says whether the name is unknown or the cluster did not answer.
///
/// # Panics
/// If `addresses` is empty.
pub async fn connect_groups<S: Service>(
    cluster: &str,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    name: &str,
) -> Result<GroupClient<S>, GroupsError> {
    GroupClient::connect(Arc::new(GrpcTransport::new()), shuffled(addresses), name, options(cluster)).await
}

/// Like [`connect_groups`], but with TLS.
///
/// # Errors
/// [`GroupsError`] says whether the name is unknown or the cluster did not answer.
///
/// # Panics
/// If `addresses` is empty.
pub async fn connect_groups_tls<S: Service>(
    tls: Tls,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    name: &str,
) -> Result<GroupClient<S>, GroupsError> {
    let options = options(&tls.cluster());
    GroupClient::connect(
        Arc::new(GrpcTransport::with_security(Security::Tls(tls))),
        shuffled(addresses),
        name,
        options,
    )
    .await
}

/// Like [`connect_groups`], but returns at once, and connects at the first use.
///
/// # Panics
/// Panics if `addresses` is empty.
pub fn lazy_groups<S: Service>(
    cluster: &str,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    name: &str,
) -> LazyGroups<S> {
    lazy(options(cluster), Security::Plaintext, shuffled(addresses), name)
}

/// Like [`lazy_groups`], with TLS.
///
/// # Panics
/// Panics if `addresses` is empty.
pub fn lazy_groups_tls<S: Service>(
    tls: Tls,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    name: &str,
) -> LazyGroups<S> {
    lazy(options(&tls.cluster()), Security::Tls(tls), shuffled(addresses), name)
}

fn lazy<S: Service>(
    options: ClientOptions,
    security: Security,
    addresses: Vec<String>,
    name: &str,
) -> LazyGroups<S> {
    assert!(!addresses.is_empty(), "a client needs the address of at least one node");
    LazyGroups::new(name, move |name| {
        let (transport, addresses) =
            (Arc::new(GrpcTransport::with_security(security.clone())), addresses.clone());
        Box::pin(async move { GroupClient::connect(transport, addresses, &name, options).await })
    })
}

fn shuffled(addresses: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    let mut addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
    addresses.shared_sort_by_key(|_| runtime::random_u64());
    addresses
}

fn options(cluster: &str) -> ClientOptions {
    ClientOptions::default().with_cluster(ClusterName::of(cluster))
}

/// Creates an operator's handle without TLS. It shows and changes the members. `addresses` contains the addresses of some nodes.
///
/// Call this within a tokio runtime.
///
/// # Panics
/// If `addresses` is empty.
pub fn operate(addresses: impl IntoIterator<Item = impl Into<String>>) -> Operator {
    Operator::over(&GrpcTransport::new(), addresses.into_iter().map(Into::into))
}

/// Like [`operate`], but with TLS.
///
/// # Panics
/// If `addresses` is empty.
pub fn operate_tls(tls: Tls, addresses: impl IntoIterator<Item = impl Into<String>>) -> Operator {
    Operator::over(&GrpcTransport::with_security(Security::Tls(tls)), addresses.into_iter().map(Into::into))
}

/// Runs feeds in a process that is no node, for all their groups, until you drop the future. The cluster holds its logs for them as for any
/// feed, but not for a view. If the nodes have never had a feed, they need [`NodeBuilder::live_feeds`](crate::NodeBuilder::live_feeds).
///
/// Two processes may run the same feed, but an at-least-once feed then delivers each item in both.
///
/// The future waits while the cluster is down. It ends only if a feed is declared wrongly, and then says why.
pub async fn run_feeds(
    cluster: &str,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    feeds: impl IntoIterator<Item = Feed>,
) -> StartError {
    plan(feeds).run_outside(Arc::new(GrpcTransport::new()), shuffled(addresses), options(cluster)).await
}

/// Like [`feeds::run`](crate::feeds::run), with the certificate of a client.
pub async fn run_feeds_tls(
    tls: Tls,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    feeds: impl IntoIterator<Item = Feed>,
) -> StartError {
    let options = options(&tls.cluster());
    plan(feeds)
        .run_outside(Arc::new(GrpcTransport::with_security(Security::Tls(tls))), shuffled(addresses), options)
        .await
}

fn plan(feeds: impl IntoIterator<Item = Feed>) -> Plan {
    let mut plan = Plan::default();
    feeds.into_iter().for_each(|feed| plan.add(feed));
    plan
}
