//! Runs a node and the program's server together, and stops them in good order.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use lovebird_core::error::Stopped;
use lovebird_core::ports::runtime::timeout;
use tokio::sync::oneshot;

use super::handle::Start;
use super::{NodeHandle, NotStarted};

/// Timeout for a clean shutdown. After this time, the process may exit anyway. This is safe, because a node loses no acknowledged data
/// even if it is killed.
const SHUTDOWN_MAX: Duration = Duration::from_secs(20);

/// Default time in which the server's open requests can finish.
pub(super) const LAST_REQUESTS: Duration = Duration::from_secs(1);

type Serving<'a> = Shared<BoxFuture<'a, Result<(), RunError>>>;

/// The reason why [`NodeHandle::run`] has not ended well.
#[derive(Clone)]
#[non_exhaustive]
pub enum RunError {
    /// The node has failed to start.
    Start(NotStarted),
    /// The node has stopped by itself.
    Stopped(Stopped),
    /// Your server has failed.
    Server(std::sync::Arc<dyn Error + Send + Sync>),
    /// The node has not shut down within 20 s. You can safely end the process.
    TimedOut,
}

impl<S> NodeHandle<S> {
    /// Sets how long [`NodeHandle::run`] waits for your server's open requests. The default is a second.
    pub fn with_grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Runs your server until `stop` resolves, or until the node or the server ends. Then stops both. `server` gets the signal for
    /// tonic's `serve_with_shutdown` or axum's `with_graceful_shutdown`.
    ///
    /// - If the node has a port of its own, your server gets the signal first, and its requests get the [grace](Self::with_grace)
    ///   to finish. Then the node [shuts down](crate::Node::shutdown).
    /// - On a shared port, the node shuts down first. It needs the port to hand over its leadership, and your server would wait
    ///   for ever for the streams of its peers.
    ///
    /// At the end, this waits for your server for at most the grace. So no caller can hold up the stop.
    ///
    /// # Errors
    /// If the node or the server has failed.
    pub async fn run<F, T, E>(
        &self,
        stop: impl Future + Send,
        server: impl FnOnce(BoxFuture<'static, ()>) -> F,
    ) -> Result<(), RunError>
    where
        F: IntoFuture<Output = Result<T, E>, IntoFuture: Send>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let (close, closing) = oneshot::channel();
        let serving = server(closing.map(drop).boxed())
            .into_future()
            .map(|ended| ended.map(drop).map_err(|error| RunError::Server(error.into().into())))
            .boxed();
        run(&self.start, self.grace, stop.map(drop).boxed(), serving.shared(), close).await
    }
}

/// Dropping `close` gives the server its signal. The future is boxed, so that the user's crate need not compile it.
fn run<'a>(
    start: &'a Start,
    grace: Duration,
    stop: BoxFuture<'a, ()>,
    serving: Serving<'a>,
    close: oneshot::Sender<()>,
) -> BoxFuture<'a, Result<(), RunError>> {
    Box::pin(async move {
        let cause = tokio::select! {
            biased;
            ended = end_of_node(start) => ended,
            () = stop => Ok(()),
            ended = serving.clone() => ended,
        };

        // Open requests finish while they still have a node, but only briefly: streams never finish by themselves.
        let close = start.shares_port.then_some(close);
        if close.is_none() {
            let _ = timeout(grace, serving.clone()).await;
        }

        // The node hands over its leadership and shuts down, which ends the streams. The server must be polled meanwhile.
        let shutdown = tokio::select! {
            biased;
            ended = timeout(SHUTDOWN_MAX, start.shutdown()) => ended.map_err(|_| RunError::TimedOut),
            never = serving.clone().then(|_| std::future::pending()) => never,
        };

        // A client that does not read its reply is left behind.
        drop(close);
        let served = timeout(grace, serving).await.unwrap_or(Ok(()));
        cause.and(shutdown).and(served)
    })
}

async fn end_of_node(start: &Start) -> Result<(), RunError> {
    match start.outcome.clone().await {
        Err(_) if start.is_given_up() => Ok(()),
        Err(error) => Err(RunError::Start(error)),
        Ok(node) => match node.stopped().await {
            Stopped::Shutdown => Ok(()),
            broken => Err(RunError::Stopped(broken)),
        },
    }
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RunError::Start(error) => error.fmt(f),
            RunError::Stopped(reason) => reason.fmt(f),
            RunError::Server(error) => {
                write!(f, "the server has failed: {error}")?;
                // tonic's own text is only "transport error".
                std::iter::successors(error.source(), |&cause| cause.source())
                    .try_for_each(|cause| write!(f, ": {cause}"))
            }
            RunError::TimedOut => write!(
                f,
                "shutdown took longer than {SHUTDOWN_MAX:?} and was aborted; no acknowledged write is lost"
            ),
        }
    }
}

/// Shows the sentence, because this is what a `main` prints when it returns the error.
impl fmt::Debug for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for RunError {}
