//! Runs a node and the program's server together, and stops them in good order.

use std::error::Error;
use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, select};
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

/// On a shared port, nothing shows that the server's own requests have finished. So a longer grace would delay each stop.
const SHARED_GRACE_MAX: Duration = Duration::from_secs(10);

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
    /// Sets how long [`NodeHandle::run`] waits for your server's open requests. The default is a second. On a shared port, the node
    /// waits at most 10 s of it, unless the server is that of `NodeHandle::serve`.
    pub fn with_grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Runs your server until `stop` resolves, or until the node or the server ends. Then stops both. `server` gets the signal for
    /// tonic's `serve_with_shutdown` or axum's `with_graceful_shutdown`.
    ///
    /// 1. On a shared port, the node hands over its leadership, because it needs the port for that.
    /// 2. Your server gets the signal. Its open requests get the [grace](Self::with_grace) to finish, and the node still serves them.
    ///    On a shared port, the streams of the other nodes keep your server open. So this step takes the whole grace, up to 10 s.
    ///    The other nodes can open no new streams meanwhile, so a shard that wakes up then must do without this node.
    /// 3. The node [shuts down](crate::Node::shutdown), after each command that it has accepted has got its outcome.
    /// 4. Your server gets the grace once more, to send these outcomes.
    ///
    /// So no caller can hold up the stop. With the default grace, it takes at most 30 s.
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
        self.run_until(stop, None, server).await
    }

    /// Like [`NodeHandle::run`]. `finished` resolves when the server has no open requests but the node's own calls, if
    /// the server can tell.
    pub(super) async fn run_until<F, T, E>(
        &self,
        stop: impl Future + Send,
        finished: Option<BoxFuture<'static, ()>>,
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
            .boxed()
            .shared();
        run(&self.start, self.grace, stop.map(drop).boxed(), Host { serving, close, finished }).await
    }
}

/// The program's server.
struct Host<'a> {
    serving: Serving<'a>,
    /// Dropping it gives the server its signal.
    close: oneshot::Sender<()>,
    finished: Option<BoxFuture<'static, ()>>,
}

/// The future is boxed, so that the user's crate need not compile it.
fn run<'a>(
    start: &'a Start,
    grace: Duration,
    stop: BoxFuture<'a, ()>,
    Host { serving, close, finished }: Host<'a>,
) -> BoxFuture<'a, Result<(), RunError>> {
    Box::pin(async move {
        let cause = tokio::select! {
            biased;
            ended = end_of_node(start) => ended,
            () = stop => Ok(()),
            ended = serving.clone() => ended,
        };

        // Callers who wait can go to another node at once, and need no grace.
        #[cfg(any(feature = "axum", feature = "serve"))]
        start.interruptions.note_stop();

        // A successor must reach this node, so on a shared port the handover comes before the server's signal.
        if let Some(node) = start.node().ok().filter(|_| start.shares_port) {
            beside(&serving, node.become_follower()).await;
        }
        drop(close);

        // Open requests finish while they still have a node, but only briefly: streams never finish by themselves.
        let finished = async {
            match finished {
                Some(finished) => finished.await,
                None if start.shares_port => _ = timeout(SHARED_GRACE_MAX, end_of_node(start)).await,
                None => std::future::pending().await,
            }
        };
        let _ = timeout(grace, select(serving.clone(), pin!(finished))).await;

        // The node answers the commands that it has accepted, and ends the streams.
        let shutdown = beside(&serving, timeout(SHUTDOWN_MAX, start.shutdown())).await;

        // A client that does not read its reply is left behind.
        let served = timeout(grace, serving).await.unwrap_or(Ok(()));
        cause.and(shutdown.map_err(|_| RunError::TimedOut)).and(served)
    })
}

/// Waits for `work`, and polls the server meanwhile.
async fn beside<T>(serving: &Serving<'_>, work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        done = work => done,
        never = serving.clone().then(|_| std::future::pending()) => never,
    }
}

pub(super) async fn end_of_node(start: &Start) -> Result<(), RunError> {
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
