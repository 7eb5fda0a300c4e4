//! Decides which caller may do what.
//!
//! A transport finds out who the [`Caller`] of a connection is. Before it reads the body of a call, it asks the node whether this caller
//! may do the [`Action`]. Nodes follow fixed rules. For all other callers, the program may replace [`default_rules`].

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use thiserror::Error;

use crate::format::identity::NodeId;

/// The role in a caller's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CallerRole {
    /// A node of this cluster.
    Node,
    /// A program that uses the service.
    Client,
    /// A person or a program that runs the cluster.
    Operator,
    /// The connection has no TLS, so the caller may be anybody, even another node. A node that requires TLS has no such callers.
    #[default]
    Anonymous,
}

impl fmt::Display for CallerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CallerRole::Node => "node",
            CallerRole::Client => "client",
            CallerRole::Operator => "operator",
            CallerRole::Anonymous => "anonymous",
        })
    }
}

/// The other side of a connection. The default is an anonymous caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The role in the caller's certificate.
    pub role: CallerRole,
    /// The name in the caller's certificate. A node's name is its id. An anonymous caller has an empty name.
    pub name: String,
    /// The address from which the caller has connected. `None` on a network in memory.
    pub address: Option<SocketAddr>,
}

impl Caller {
    /// Creates a caller without an address, for example to test your rules.
    pub fn new(role: CallerRole, name: impl ToString) -> Self {
        Caller { role, name: name.to_string(), address: None }
    }

    /// The caller's node id, if its certificate is that of a node.
    pub fn node(&self) -> Option<NodeId> {
        self.name.parse().ok().filter(|_| self.role == CallerRole::Node)
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            CallerRole::Anonymous => f.write_str("a caller without a certificate"),
            role => write!(f, "{role} {}", self.name),
        }
    }
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action {
    /// Send log entries, votes and other messages between nodes. No rule can allow this to a client or an operator.
    Replicate,
    /// Read a node's role, log indexes and members. Clients need this to find new members, and to subscribe.
    Status,
    /// Propose commands.
    Propose,
    /// Ask queries of the present state.
    Query,
    /// Read the log, the whole state, and past states.
    Subscribe,
    /// Read a node's measurements and events.
    Monitor,
    /// Add, remove or move members. Also set or release a hold on versions.
    ChangeMembers,
    /// Make another node the leader.
    HandOver,
    /// Make the node take a snapshot.
    TakeSnapshot,
    /// Read the whole state, for a backup.
    Export,
    /// Begin a named call, each of which needs a further permission. No rule sees this: `Status` or `Propose` is enough.
    #[doc(hidden)]
    Call,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Action::Replicate => "act as a node",
            Action::Status | Action::Call => "read the status",
            Action::Propose => "propose commands",
            Action::Query => "ask queries",
            Action::Subscribe => "subscribe to the log",
            Action::Monitor => "monitor the cluster",
            Action::ChangeMembers => "change the members",
            Action::HandOver => "change the leader",
            Action::TakeSnapshot => "take snapshots",
            Action::Export => "export the state",
        })
    }
}

/// The reason why a caller may not do something. The caller sees this text, so keep secrets out of it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Denied(String);

impl Denied {
    /// Creates a refusal with this reason.
    pub fn new(reason: impl Into<String>) -> Self {
        Denied(reason.into())
    }
}

/// A function that replaces [`default_rules`].
pub type Authorizer = Arc<dyn Fn(&Caller, &Action) -> Result<(), Denied> + Send + Sync>;

/// The rules that apply unless the program sets its own.
///
/// | caller | may |
/// |---|---|
/// | client | read the status, propose, query, subscribe |
/// | operator | read the status, monitor, change the members and the leader, take snapshots, export |
/// | node | read the status, replicate, pass on the requests of its own callers, replace its own lost disk; use the groups of names like a client |
/// | anonymous | do everything |
///
/// # Errors
/// The text names the caller, the action, and the certificate that the action needs.
pub fn default_rules(caller: &Caller, action: &Action) -> Result<(), Denied> {
    use Action::*;
    let (needed, certificate) = match action {
        Status | Call => return Ok(()),
        Replicate => (CallerRole::Node, "a node"),
        Propose | Query | Subscribe => (CallerRole::Client, "a client"),
        Monitor | ChangeMembers | HandOver | TakeSnapshot | Export => (CallerRole::Operator, "an operator"),
    };
    match caller.role {
        CallerRole::Anonymous => Ok(()),
        CallerRole::Node if matches!(action, Propose | Query | Subscribe | ChangeMembers | HandOver) => {
            Ok(())
        }
        role if role == needed => Ok(()),
        _ => Err(Denied(format!("{caller} may not {action}: this needs {certificate} certificate"))),
    }
}

/// The reason why a node has refused a caller. The node counts its refusals by this reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    /// The caller has no valid certificate of this cluster.
    Certificate,
    /// The caller may not do this action.
    Denied,
    /// The node has too many connections.
    Connections,
    /// A new connection has not completed its handshake, or made an allowed call, in time.
    Timeout,
    /// The caller's requests or replies use too much memory.
    Memory,
    /// The node's queue of commands is full.
    QueueFull,
    /// The request is too large or cannot be decoded.
    Malformed,
}

impl Rejection {
    /// All reasons, each with its label in the metrics.
    pub(crate) const LABELS: [(Rejection, &str); 7] = [
        (Rejection::Certificate, "certificate"),
        (Rejection::Denied, "denied"),
        (Rejection::Connections, "connections"),
        (Rejection::Timeout, "timeout"),
        (Rejection::Memory, "memory"),
        (Rejection::QueueFull, "queue_full"),
        (Rejection::Malformed, "malformed"),
    ];
}
