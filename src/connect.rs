//! Creates clients and operators that reach a cluster over the network.

use std::sync::Arc;

use lovebird_core::client::operator::Operator;
use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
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

fn client<S: Service>(security: Security, cluster: &str, mut addresses: Vec<String>) -> Client<S> {
    addresses.sort_by_cached_key(|_| runtime::random_u64());
    let options = ClientOptions { cluster: ClusterName::of(cluster), ..ClientOptions::default() };
    Client::discovering(Arc::new(GrpcTransport::with_security(security)), addresses, options)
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
