//! The settings of a port, and its start.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use lovebird_core::format::codec::Data;
use lovebird_core::history::Keep;
use lovebird_core::node::Node;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::access::{Action, Authorizer, Caller, Denied, default_rules};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Endpoint;
use lovebird_core::service::Service;
use lovebird_transport::Tls;
use tokio::io::DuplexStream;
use tokio::net::TcpListener;

use crate::broker::Broker;
use crate::topic::{Messages, Topic};
use crate::wire::Code;
use crate::{LiveTopics, connection, groups, listener};

/// Configures the port of one node. Give all nodes the same topics. If the node has TLS or rules, give them to the port, too.
///
/// Consumer groups differ from Kafka's in some details. A static member (`group.instance.id`) replaces its former self at once, but its
/// restart causes a rebalance. A list of groups has no states, and cannot be filtered by state, so describe a group to learn its
/// state.
#[must_use = "nothing listens before `bind`"]
pub struct Port {
    pub(crate) topics: BTreeMap<String, Arc<Topic>>,
    live: LiveTopics,
    pub(crate) tls: Option<Tls>,
    pub(crate) is_insecure: bool,
    pub(crate) connections: usize,
    /// By the name of the groups.
    pub(crate) retentions: BTreeMap<String, Keep>,
    rules: Authorizer,
    advertised: Option<String>,
}

impl Default for Port {
    fn default() -> Self {
        let (topics, rules) = (BTreeMap::new(), Arc::new(default_rules));
        Port {
            topics,
            live: LiveTopics::new(),
            tls: None,
            is_insecure: false,
            connections: 256,
            retentions: BTreeMap::new(),
            rules,
            advertised: None,
        }
    }
}

impl Port {
    /// A port without topics.
    pub fn new() -> Self {
        Port::default()
    }

    /// Adds a topic. It replaces an earlier one of the same name.
    pub fn topic<T: Data>(mut self, messages: Messages<T>) -> Self {
        let topic = messages.erase();
        self.topics.insert(topic.name.clone(), Arc::new(topic));
        self
    }

    /// Also shows these topics, which may change while the port is open.
    pub fn live_topics(self, live: LiveTopics) -> Self {
        Port { live, ..self }
    }

    pub(crate) fn find(&self, name: &str) -> Result<Arc<Topic>, Code> {
        // In the other order, a topic could arrive between the two questions, and be called unknown.
        let missing =
            if self.live.is_loading() { Code::LeaderNotAvailable } else { Code::UnknownTopicOrPartition };
        self.topics.get(name).cloned().or_else(|| self.live.get(name)).ok_or(missing)
    }

    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.topics.keys().cloned().chain(self.live.names()).collect()
    }

    /// Sets the `HOST:PORT` at which clients reach this port. The default is the address of [`Port::bind`]. If that stands for all
    /// interfaces, the host is the one at which the other nodes reach this node.
    pub fn advertise(self, address: impl Into<String>) -> Self {
        Port { advertised: Some(address.into()), ..self }
    }

    /// Requires TLS, and a certificate of this cluster.
    pub fn tls(self, tls: Tls) -> Self {
        Port { tls: Some(tls), ..self }
    }

    /// Accepts connections without TLS, on any address. **Anybody who reaches the port can then read its topics.**
    pub fn insecure(self) -> Self {
        Port { is_insecure: true, ..self }
    }

    /// Replaces the default rules, like `NodeBuilder::authorize`. Each request needs [`Action::Status`]. To see topics, to read them and
    /// to commit offsets, a caller also needs [`Action::Subscribe`].
    pub fn authorize(
        self,
        rules: impl Fn(&Caller, &Action) -> Result<(), Denied> + Send + Sync + 'static,
    ) -> Self {
        Port { rules: Arc::new(rules), ..self }
    }

    /// Limits the connections. The default is 256. They never get more than an eighth of the files that the process may open.
    ///
    /// Their buffers count towards the node's memory for clients. The node closes a connection if a transfer stalls for 30 seconds, or
    /// after ten idle minutes. At the limit, it closes idle connections after ten seconds.
    pub fn connections(self, count: usize) -> Self {
        Port { connections: count, ..self }
    }

    /// Says how much log the groups of each topic keep, so that clients can see it among the topic's settings.
    #[doc(hidden)]
    pub fn retentions(self, of_name: impl Fn(&str) -> Keep) -> Self {
        let names = self.topics.values().map(|topic| &topic.groups);
        let retentions = names.map(|name| (name.clone(), of_name(name))).collect();
        Port { retentions, ..self }
    }

    /// Opens the socket at `HOST:PORT`. You can do this before the node starts.
    ///
    /// # Errors
    /// If the address is in use, or if an address or the name of a topic is invalid. An address beyond loopback without [`Port::tls`] or
    /// [`Port::insecure`] gives [`io::ErrorKind::PermissionDenied`].
    pub async fn bind(self, address: &str) -> io::Result<BoundPort> {
        self.topics.values().try_for_each(|topic| topic.check_name())?;
        for topic in self.topics.values().filter(|topic| topic.is_compacted) {
            if self.retentions.get(&topic.groups).is_some_and(|keep| keep.time.is_zero()) {
                tracing::warn!(
                    "Kafka's consumers of {} can miss deletes: give the table a retention",
                    topic.name
                );
            }
        }
        let (host, port) = split(self.advertised.as_deref().unwrap_or(address))?;
        let socket = TcpListener::bind(address).await?;
        let address = socket.local_addr()?;
        if !address.ip().to_canonical().is_loopback() {
            if self.is_insecure {
                tracing::warn!(
                    "anybody who reaches {address} can read the logs, because TLS is not required"
                );
            } else if self.tls.is_none() {
                let text = "without TLS, the port listens only on loopback";
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
            }
        }
        let host = (self.advertised.is_some() || !address.ip().is_unspecified()).then_some(host);
        Ok(BoundPort {
            settings: self,
            socket,
            address,
            host,
            port: if port == 0 { address.port() } else { port },
        })
    }

    /// One connection without a socket, for tests on virtual time and for the fuzzer.
    #[doc(hidden)]
    pub fn in_memory<S: Service>(self, node: &Node<S>, caller: Caller) -> DuplexStream {
        self.in_memory_many(node, caller, 1).remove(0)
    }

    /// Like [`Port::in_memory`], for several connections to the same port.
    #[doc(hidden)]
    pub fn in_memory_many<S: Service>(
        self,
        node: &Node<S>,
        caller: Caller,
        count: usize,
    ) -> Vec<DuplexStream> {
        let (endpoint, node) = (node.endpoint_with(self.rules.clone()), node.access());
        let broker = Broker::new(self, node.clone(), endpoint, format!("node-{}", node.id()), 9092);
        let connect = |_| {
            let (near, far) = tokio::io::duplex(64 << 10);
            node.attach(runtime::spawn(connection::serve(broker.clone(), Box::new(far), caller.clone())));
            near
        };
        (0..count).map(connect).collect()
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port").field("topics", &self.topics.keys()).finish_non_exhaustive()
    }
}

/// A port with its socket.
#[derive(Debug)]
#[must_use = "no client gets an answer before `serve`"]
pub struct BoundPort {
    settings: Port,
    socket: TcpListener,
    address: SocketAddr,
    /// The advertised address. Without a host, the node's own counts.
    host: Option<String>,
    port: u16,
}

impl BoundPort {
    /// The address of the socket.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Answers clients in the background, until the node shuts down. Call this within the node's runtime, once for each node.
    ///
    /// If the port has connections, [`Node::shutdown`] gives their clients up to two seconds to move to other nodes.
    pub fn serve<S: Service>(self, node: &Node<S>) {
        let endpoint = node.endpoint_with(self.settings.rules.clone());
        self.start(node.access(), endpoint);
    }

    fn start(self, node: NodeAccess, endpoint: Arc<dyn Endpoint>) {
        let host = self.host.or_else(|| Some(split(&node.address()).ok()?.0));
        let host = host.unwrap_or_else(|| self.address.ip().to_string());
        let broker = Broker::new(self.settings, node.clone(), endpoint, host, self.port);
        node.attach(runtime::spawn(listener::run(broker.clone(), self.socket)));
        node.attach(runtime::spawn(async move { groups::lag::publish(&broker).await }));
    }
}

fn split(address: &str) -> io::Result<(String, u16)> {
    let is_host = |host: &str| {
        (1..=255).contains(&host.len())
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:%".contains(c))
    };
    address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?)))
        .filter(|(host, _)| is_host(host))
        .ok_or_else(|| {
            invalid(format!("invalid address {address:?}: expected HOST:PORT, such as 127.0.0.1:9092"))
        })
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}
