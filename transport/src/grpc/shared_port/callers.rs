//! Checks each connection of a host once, and remembers it while it makes calls.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::OptionFuture;
use lovebird_core::ports::access::{Caller, Rejection};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Endpoint;

use super::{ConnectionInfo, close_signal};
use crate::grpc::accept::CloseSignal;
use crate::grpc::connection_limit::Remote;
use crate::sync::lock;
use crate::tls::{PeerCertificate, Security};

/// The host does not say when a connection closes. So the node looks this often whether it can forget one.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);

/// The connections that use one node.
pub(super) struct Callers {
    endpoint: Arc<dyn Endpoint>,
    security: Security,
    /// Resolves when the node leaves the port.
    closed: CloseSignal,
    /// The key includes the certificates, so a later connection from the same address inherits no rights.
    known: Mutex<HashMap<ConnectionInfo, Admitted>>,
}

/// A connection that may make calls until `closed` resolves.
#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) remote: Arc<Remote>,
    pub(super) closed: CloseSignal,
}

impl Callers {
    pub(super) fn new(endpoint: Arc<dyn Endpoint>, security: Security, closed: CloseSignal) -> Arc<Self> {
        Arc::new(Callers { endpoint, security, closed, known: Mutex::default() })
    }

    /// The error tells a stranger why it is refused. The node keeps nothing for a stranger.
    pub(super) fn admit(self: Arc<Self>, info: ConnectionInfo) -> Result<Admitted, String> {
        if let Some(known) = lock(&self.known).get(&info) {
            return Ok(known.clone());
        }
        let (mut caller, certificate) = self.identify(&info).inspect_err(|reason| {
            let address = info.address.map(|address| format!(" ({address})")).unwrap_or_default();
            self.endpoint.count_rejection(Rejection::Certificate, &format!("{reason}{address}"));
        })?;
        caller.address = info.address;
        let remote = Arc::new(Remote::new(&self.endpoint, Ok(caller)));
        // Callers that look alike must not share an account: one of them may be a node, whose account has no limit.
        if info.address.is_none() && certificate.is_none() {
            return Ok(Admitted { remote, closed: self.closed.clone() });
        }

        // Another call of this connection may have come first during the check.
        let mut known = lock(&self.known);
        let admitted = known.entry(info.clone()).or_insert_with(|| {
            let (close, closed) = close_signal();
            let callers = self.clone();
            runtime::spawn(async move {
                callers.forget_later(&info, certificate).await;
                drop(close);
            });
            Admitted { remote, closed }
        });
        Ok(admitted.clone())
    }

    fn identify(&self, info: &ConnectionInfo) -> Result<(Caller, Option<PeerCertificate>), String> {
        match &self.security {
            Security::Plaintext => Ok((Caller::default(), None)),
            Security::Mixed(_) if info.chain.is_empty() => Ok((Caller::default(), None)),
            Security::Mixed(tls) | Security::Tls(tls) => {
                let certificate = PeerCertificate::verified(tls, &info.chain)?;
                Ok((certificate.caller()?, Some(certificate)))
            }
        }
    }

    /// Forgets a connection when its calls must end, or when it has none.
    async fn forget_later(&self, info: &ConnectionInfo, certificate: Option<PeerCertificate>) {
        tokio::select! {
            biased;
            () = self.closed.clone() => {}
            Some(()) = OptionFuture::from(certificate.map(PeerCertificate::distrusted)) => {}
            () = self.forget_when_unused(info) => return,
        }
        lock(&self.known).remove(info);
    }

    async fn forget_when_unused(&self, info: &ConnectionInfo) {
        loop {
            runtime::sleep(FORGET_INTERVAL).await;
            // Each open call holds the `Remote`, and a new call gets it only under this lock.
            let mut known = lock(&self.known);
            let remote = &known[info].remote;
            if Arc::strong_count(remote) == 1 && remote.account.held() == 0 {
                known.remove(info);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::conformance::{Behavior, ScriptedNode};

    #[tokio::test(start_paused = true)]
    async fn the_calls_of_a_connection_share_its_memory_until_the_last_one_ends() {
        let (_close, closed) = close_signal();
        let callers = Callers::new(ScriptedNode::new(Behavior::Answer).0, Security::Plaintext, closed);
        let admit = |port: Option<u16>| {
            let address = port.map(|port| ([127, 0, 0, 1], port).into());
            callers.clone().admit(ConnectionInfo { address, chain: Arc::default() }).unwrap()
        };
        let calls = [Some(1), None].map(|port| admit(port).remote.call().unwrap());
        let closed = admit(Some(1)).closed;
        runtime::sleep(FORGET_INTERVAL * 2).await;
        let held = [Some(1), Some(2), None].map(|port| admit(port).remote.account.held());
        assert_eq!(held, [crate::limits::CALL_BYTES, 0, 0]);
        assert_eq!(closed.now_or_never(), None);

        drop(calls);
        runtime::sleep(FORGET_INTERVAL * 2).await;
        assert!(lock(&callers.known).is_empty());
    }
}
