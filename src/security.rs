//! Certificates, and the rules for what their owners may do.
//!
//! With [`NodeBuilder::tls`](crate::NodeBuilder::tls), both sides of every connection show a certificate. A URI in the certificate names
//! the cluster and the owner:
//!
//! | URI | owner | connects with |
//! |---|---|---|
//! | `lovebird://orders/node/3` | node 3 of the cluster `orders` | [`NodeBuilder::tls`](crate::NodeBuilder::tls) |
//! | `lovebird://orders/client/shop` | the client `shop` | [`connect_tls`](crate::connect_tls) |
//! | `lovebird://orders/operator/admin` | the operator `admin` | [`operate_tls`](crate::operations::operate_tls), or the tool `lovebird` |
//!
//! The command `lovebird certificates` creates such certificates. `docs/security.md` in the repository shows how to use your own CA, how
//! to rotate certificates, and how to switch a running cluster to TLS.
//!
//! [`Identities`] gives these roles to certificates with SPIFFE ids or DNS names.
//!
//! # Your own rules
//!
//! [`default_rules`] go by the role alone. These rules make one client read-only:
//!
//! ```
//! use lovebird::security::{Action, Caller, CallerRole, Denied, default_rules};
//!
//! fn rules(caller: &Caller, action: &Action) -> Result<(), Denied> {
//!     if caller.name == "reports" && *action == Action::Propose {
//!         return Err(Denied::new("the client `reports` may only read"));
//!     }
//!     default_rules(caller, action)
//! }
//!
//! let reports = Caller::new(CallerRole::Client, "reports");
//! assert!(rules(&reports, &Action::Query).is_ok());
//! assert!(rules(&reports, &Action::Propose).is_err());
//! ```
//!
//! Pass the function to [`NodeBuilder::authorize`](crate::NodeBuilder::authorize).
//!
//! # Tenants
//!
//! These rules give each client the services and consumer groups that begin with its name and a dot. All may read
//! `prices`, and none may control feeds or jobs. Pass them to [`NodeBuilder::tenants`](crate::NodeBuilder::tenants).
//!
//! ```
//! use lovebird::security::{Action, Caller, CallerRole, Target, Tenants};
//!
//! # let secret = "read this from a file";
//! let tenants = Tenants::new(secret, |caller, action, target| match target {
//!     Target::Service("prices") => action != Action::Propose,
//!     Target::Service(name) | Target::ConsumerGroup(name) => {
//!         name.split_once('.').is_some_and(|(owner, _)| owner == caller.name)
//!     }
//!     _ => false,
//! });
//!
//! let shop = Caller::new(CallerRole::Client, "shop");
//! assert!(tenants.check(&shop, Action::Propose, Target::Service("shop.orders")).is_ok());
//! assert!(tenants.check(&shop, Action::Query, Target::Service("bank.accounts")).is_err());
//! ```

use lovebird_core::error::StartError;
use lovebird_core::format::identity::NodeId;
use tokio::net::TcpListener;

pub use lovebird_core::ports::access::{Action, Caller, CallerRole, Denied, default_rules};
pub use lovebird_core::ports::secret::Secret;
pub use lovebird_core::ports::tenants::{Target, Tenants};
pub use lovebird_transport::{Identities, Tls, TlsError, certificate_uri};

/// Checks that a node starts with its own certificate.
pub(crate) fn check_owner(tls: &Tls, cluster: &str, id: NodeId) -> Result<(), StartError> {
    let found = certificate_uri(&tls.cluster(), &tls.owner());
    let expected = certificate_uri(cluster, &Caller::new(CallerRole::Node, id));
    if found != expected {
        return Err(StartError::Config(format!(
            "the certificate belongs to {found}, but this node needs one for {expected}"
        )));
    }
    Ok(())
}

/// Checks that only this machine can reach a socket.
pub(crate) fn check_loopback(listener: &TcpListener, address: &str) -> Result<(), StartError> {
    let bound =
        listener.local_addr().map_err(|source| StartError::Listen { address: address.to_owned(), source })?;
    if !bound.ip().to_canonical().is_loopback() {
        return Err(StartError::Config(format!(
            "without TLS, a node listens only on loopback, not on {address}. Give it a certificate with --tls-ca, --tls-cert and \
             --tls-key (`NodeBuilder::tls`). If you trust everybody on the network, use --insecure (`NodeBuilder::insecure`)"
        )));
    }
    Ok(())
}
