//! Lets the node count and log the callers that its HTTP port refuses, together with those of its other ports.

use std::sync::{Arc, OnceLock};

use lovebird_core::ports::access::Rejection;
use lovebird_core::ports::transport::Endpoint;

/// The node that counts the refusals. It is set late, because the port is opened before the node starts. Clones report to the same node.
#[derive(Clone, Default)]
pub(super) struct Refusals(Arc<OnceLock<Arc<dyn Endpoint>>>);

impl Refusals {
    pub(super) fn report_to(&self, node: Arc<dyn Endpoint>) {
        self.0.get_or_init(|| node);
    }

    /// The node logs each reason at most once a minute.
    pub(super) fn count(&self, reason: Rejection, text: &str) {
        if let Some(node) = self.0.get() {
            node.count_rejection(reason, &format!("on the HTTP port, {text}"));
        }
    }
}
