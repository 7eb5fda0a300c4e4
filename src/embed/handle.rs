//! A node that starts in the background.

use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Health;

use super::arrival;
use super::run::LAST_REQUESTS;
use crate::builder::Settings;
use crate::host::AnyNode;
use crate::{Node, NodeBuilder, Service, StartError};

/// A node that may still be starting. [`NodeBuilder::spawn`] returns it. Give clones of it to the handlers of your server.
///
/// The node runs until you shut it down, even if you drop all handles.
#[must_use = "only the handle tells whether the start has failed"]
pub struct NodeHandle<S> {
    pub(super) start: Arc<Start>,
    pub(super) grace: Duration,
    service: PhantomData<fn() -> S>,
}

/// The part of a handle that does not depend on the service's types.
pub(super) struct Start {
    pub(super) outcome: Shared<BoxFuture<'static, Result<AnyNode, NotStarted>>>,
    pub(super) shares_port: bool,
    #[cfg(feature = "axum")]
    pub(super) port: Option<lovebird_transport::SharedPort>,
    #[cfg(feature = "axum")]
    pub(super) security: lovebird_transport::Security,
    #[cfg(feature = "axum")]
    pub(super) trusted_origins: Vec<String>,
    #[cfg(any(feature = "axum", feature = "serve"))]
    pub(super) interruptions: super::wait::Interruptions,
    /// The node waits for its cluster while this lives.
    wanted: Mutex<Option<Arc<()>>>,
    /// Whether the node joins automatically, and has not [arrived](arrival) yet.
    is_joining: AtomicBool,
}

impl<S: Service> NodeBuilder<S> {
    /// Like [`NodeBuilder::start`], but returns at once. So your own server can run during the start, which may take long.
    ///
    /// The node runs in the caller's tokio runtime. Without one, it runs on a single thread of the library.
    pub fn spawn(self) -> NodeHandle<S> {
        NodeHandle { start: Start::spawn(self.settings), grace: LAST_REQUESTS, service: PhantomData }
    }
}

impl<S: Service> NodeHandle<S> {
    /// Returns the node at once. It may have stopped since its start.
    ///
    /// # Errors
    /// If the node is still starting, or has failed to start.
    pub fn get(&self) -> Result<Node<S>, NotStarted> {
        Ok(self.start.node()?.retyped())
    }

    /// Waits until the node has started. You can drop the future at any time.
    ///
    /// # Errors
    /// If the node has failed to start.
    pub async fn started(&self) -> Result<Node<S>, NotStarted> {
        Ok(self.start.outcome.clone().await?.retyped())
    }

    /// Like [`Node::health`]. But the node is catching up during its start, and with [`NodeBuilder::auto_join`] until it votes
    /// wherever it is needed. After a failed start, it counts as stopped.
    pub fn health(&self) -> Health {
        self.start.health()
    }

    /// Like [`Node::shutdown`]. A node that waits for its cluster gives up after its present attempt. Any other start runs to its
    /// end first. Once the future has been polled, the shutdown goes on even if you drop it.
    pub async fn shutdown(&self) {
        self.start.shutdown().await;
    }
}

impl Start {
    fn spawn(settings: Settings) -> Arc<Start> {
        let wanted = Arc::new(());
        let start = Arc::new(Start {
            shares_port: settings.shares_port(),
            #[cfg(feature = "axum")]
            port: settings.shared_port(),
            #[cfg(feature = "axum")]
            security: settings.security(),
            #[cfg(feature = "axum")]
            trusted_origins: settings.trusted_origins().to_vec(),
            #[cfg(any(feature = "axum", feature = "serve"))]
            interruptions: Default::default(),
            is_joining: settings.joins_automatically().into(),
            outcome: settings
                .start(Arc::downgrade(&wanted))
                .map(|outcome| outcome.map_err(|error| NotStarted(Some(Arc::new(error)))))
                .boxed()
                .shared(),
            wanted: Mutex::new(Some(wanted)),
        });
        runtime::spawn(start.clone().drive());
        start
    }

    async fn drive(self: Arc<Self>) {
        let Ok(node) = self.outcome.clone().await else { return };
        // The caller of a shutdown during the start may no longer wait.
        if self.is_given_up() {
            return node.shutdown().await;
        }
        node.clone().attach(runtime::spawn(async move {
            if self.is_joining.load(Ordering::Relaxed) && !arrival::votes(&node.status()) {
                arrival::wait(node).await;
            }
            self.is_joining.store(false, Ordering::Relaxed);
        }));
    }

    pub(super) fn node(&self) -> Result<AnyNode, NotStarted> {
        self.outcome.peek().cloned().unwrap_or(Err(NotStarted(None)))
    }

    pub(super) fn health(&self) -> Health {
        match self.node().map(|node| node.health()) {
            Ok(Health::Ready) if self.is_joining.load(Ordering::Relaxed) => Health::CatchingUp,
            Ok(health) => health,
            Err(NotStarted(None)) => Health::CatchingUp,
            Err(NotStarted(Some(_))) => Health::Stopped,
        }
    }

    /// Whether somebody has asked for a shutdown.
    pub(super) fn is_given_up(&self) -> bool {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    pub(super) async fn shutdown(&self) {
        *self.wanted.lock().unwrap_or_else(PoisonError::into_inner) = None;
        if let Ok(node) = self.outcome.clone().await {
            node.shutdown().await;
        }
    }
}

// `derive` would require `S: Clone`.
impl<S> Clone for NodeHandle<S> {
    fn clone(&self) -> Self {
        NodeHandle { start: self.start.clone(), ..*self }
    }
}

impl<S> fmt::Debug for NodeHandle<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeHandle").field(&self.start.node()).finish()
    }
}

/// A node is still starting, or has failed to start. With the feature `shared-port`, `?` turns this into tonic's `UNAVAILABLE`.
#[derive(Clone, Debug)]
pub struct NotStarted(Option<Arc<StartError>>);

impl NotStarted {
    #[cfg(any(feature = "shared-port", feature = "serve"))]
    pub(super) const FOR_CALLERS: &str = "the node has not started: try again, or use another node";

    /// The reason why the start has failed. `None` if it goes on.
    pub fn failure(&self) -> Option<&StartError> {
        self.0.as_deref()
    }
}

impl fmt::Display for NotStarted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.failure() {
            Some(error) => error.fmt(f),
            None => f.write_str("the node is still starting: try again"),
        }
    }
}

impl std::error::Error for NotStarted {}

/// Leaves out the reason of a failure, because that may name files.
#[cfg(feature = "shared-port")]
impl From<NotStarted> for tonic::Status {
    fn from(_: NotStarted) -> Self {
        tonic::Status::unavailable(NotStarted::FOR_CALLERS)
    }
}
