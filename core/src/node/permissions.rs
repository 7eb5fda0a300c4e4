//! Applies the rules of [`crate::ports::access`] to one connection.

use std::sync::Arc;

use crate::format::identity::NodeId;
use crate::monitoring::Telemetry;
use crate::ports::access::{Action, Authorizer, Caller, CallerRole, Denied, Rejection, default_rules};
use crate::ports::tenants::Tenants;
use crate::ports::transport::{TransportError, TransportResult};
use crate::service::panics::contain;

/// The caller of a connection, and the rules for its calls.
#[derive(Clone)]
pub(crate) struct Permissions {
    pub(super) caller: Caller,
    pub(super) rules: Authorizer,
    pub(super) telemetry: Arc<Telemetry>,
    /// Whether other nodes may act as clients. Their own clients need that for the groups that they do not hold.
    pub(super) serves_nodes: bool,
    /// Whether a node may add itself to the members.
    pub(super) admits_nodes: bool,
    pub(super) tenants: Option<Arc<Tenants>>,
    /// The name of the groups that a tenant calls. It is empty for the first group.
    pub(super) groups_name: String,
}

impl Permissions {
    pub(super) fn new(telemetry: Arc<Telemetry>) -> Self {
        Permissions {
            caller: Caller::default(),
            rules: Arc::new(default_rules),
            telemetry,
            serves_nodes: false,
            admits_nodes: false,
            tenants: None,
            groups_name: String::new(),
        }
    }

    /// Checks the kind of a call.
    pub(super) fn check(&self, action: Action) -> TransportResult<()> {
        self.verdict(action).map_err(|denied| self.deny(denied.to_string()))
    }

    fn verdict(&self, action: Action) -> Result<(), Denied> {
        match (self.caller.role, action) {
            (_, Action::Call) => {
                self.verdict(Action::Status).or_else(|denied| self.verdict(Action::Propose).or(Err(denied)))
            }
            // The program's rules can neither lock out a node, nor let somebody else act as one.
            (CallerRole::Node, _) | (CallerRole::Client | CallerRole::Operator, Action::Replicate) => {
                default_rules(&self.caller, &action)
            }
            _ => contain(|| (self.rules)(&self.caller, &action)).unwrap_or_else(|panic| {
                crate::throttled!(error, %panic, "the function given to `authorize` panicked; the call is refused");
                Err(Denied::new("the node could not check the permission; its log says why"))
            }),
        }
    }

    /// Checks that the caller is the node that its message names as the sender.
    pub(super) fn check_sender(&self, sender: NodeId) -> TransportResult<()> {
        if self.caller.role == CallerRole::Anonymous || self.caller.node() == Some(sender) {
            return Ok(());
        }
        Err(self.deny(format!("{} may not send messages in the name of node {sender}", self.caller)))
    }

    /// The rules for tenants, if they apply to this caller. One without a certificate may be a node, or this process.
    pub(super) fn tenant_rules(&self) -> Option<&Tenants> {
        self.tenants
            .as_deref()
            .filter(|_| matches!(self.caller.role, CallerRole::Client | CallerRole::Operator))
    }

    /// Checks that only nodes forward requests, that nodes make no requests of their own, and that a tenant keeps to
    /// its services.
    pub(super) fn check_origin(&self, action: Action, origin: Origin) -> TransportResult<()> {
        let is_for_clients = matches!(action, Action::Propose | Action::Query | Action::Subscribe);
        match (self.caller.role, origin) {
            (_, Origin::Caller) if action == Action::Status => Ok(()),
            (CallerRole::Node, Origin::Caller) if self.serves_nodes && is_for_clients => Ok(()),
            (CallerRole::Node, Origin::Caller) => {
                Err(self.deny(format!("{} may not {action}: nodes only pass on such requests", self.caller)))
            }
            (_, Origin::Forwarded) => self.check(Action::Replicate),
            (_, Origin::Caller) => match self.tenant_rules().filter(|_| is_for_clients) {
                Some(rules) => rules
                    .check_groups(&self.caller, action, &self.groups_name)
                    .map_err(|denied| self.deny(denied.to_string())),
                None => Ok(()),
            },
        }
    }

    fn deny(&self, reason: String) -> TransportError {
        let address = self.caller.address.map(|address| format!(" at {address}")).unwrap_or_default();
        self.telemetry.reject(Rejection::Denied, 1, &format!("{reason} ({}{address})", self.caller));
        TransportError::Denied(reason)
    }
}

/// Says for whom a request was sent, according to the request itself.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    /// The request is the caller's own.
    Caller,
    /// A node passes on the request of one of its callers.
    Forwarded,
}

impl Origin {
    pub(super) fn forwarded_if(is_forwarded: bool) -> Self {
        if is_forwarded { Origin::Forwarded } else { Origin::Caller }
    }
}
