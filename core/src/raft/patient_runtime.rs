//! Runs openraft on the node's [`Patience`]. openraft's timeouts are fixed at its start, but it takes its clock from us.
//!
//! openraft reads the time through a function without arguments. So each of its tasks carries the clock, and passes it on to the tasks
//! that it starts. Other tasks read the node's own clock. So measure the age of an instant in the metrics only with [`Moment::age`].

use std::io;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft_rt::{AsyncRuntime, Instant, OptionalSend};

use crate::ports::runtime::{Elapsed, Patience, Raft as Base, Reading};

/// A shorter sleep only batches work. It needs neither stretching nor an allocation.
const TIMEOUT_MIN: Duration = Duration::from_micros(2);

tokio::task_local! {
    static PATIENCE: Arc<Patience>;
}

/// All tasks that openraft starts within `future` use this clock.
pub(super) fn on_clock<F: Future>(patience: Arc<Patience>, future: F) -> impl Future<Output = F::Output> {
    PATIENCE.scope(patience, future)
}

/// openraft notes the time of an append when its stream is polled, and a task of the transport does that.
pub(super) fn stream_on_clock<S: Stream + Unpin>(
    patience: Arc<Patience>,
    mut stream: S,
) -> impl Stream<Item = S::Item> {
    stream::poll_fn(move |context| PATIENCE.sync_scope(patience.clone(), || stream.poll_next_unpin(context)))
}

fn sleep(usual: Duration) -> BoxFuture<'static, ()> {
    let patience = PATIENCE.try_with(Arc::clone).unwrap_or_default();
    Box::pin(async move { patience.sleep(usual).await })
}

/// See the module.
#[derive(Debug)]
pub(crate) struct PatientRuntime(Base);

impl AsyncRuntime for PatientRuntime {
    type JoinError = <Base as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Base as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Either<<Base as AsyncRuntime>::Sleep, BoxFuture<'static, ()>>;
    type Instant = Moment;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <Base as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Base as AsyncRuntime>::Mpsc;
    type Watch = <Base as AsyncRuntime>::Watch;
    type Oneshot = <Base as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Base as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Base::spawn(on_clock(PATIENCE.try_with(Arc::clone).unwrap_or_default(), future.boxed()))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Either::Right(sleep(duration))
    }

    fn sleep_until(deadline: Moment) -> Self::Sleep {
        match deadline - Moment::now() {
            left if left < TIMEOUT_MIN => Either::Left(Base::sleep_until(Reading::now() + left)),
            left => Self::sleep(left),
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), end: sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Moment, future: F) -> Timeout<F> {
        Self::timeout(deadline - Moment::now(), future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Base::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Base::thread_rng()
    }

    fn new(threads: usize) -> Self {
        PatientRuntime(Base::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(job: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Base::spawn_blocking(job)
    }
}

pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    end: BoxFuture<'static, ()>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.poll_unpin(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.end.poll_unpin(context).map(|()| Err(Elapsed)),
        }
    }
}

/// A reading of the current task's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Reading);

impl Moment {
    /// The time that has passed since then on the clock of consensus.
    pub(super) fn age(self, patience: &Patience) -> Duration {
        Moment(patience.now()) - self
    }
}

impl Instant for Moment {
    fn now() -> Self {
        Moment(PATIENCE.try_with(|patience| patience.now()).unwrap_or_else(|_| Reading::now()))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        Instant::checked_add(&self.0, duration).map(Moment)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        Instant::checked_sub(&self.0, duration).map(Moment)
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, duration: Duration) -> Moment {
        Moment(self.0 + duration)
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;

    fn sub(self, duration: Duration) -> Moment {
        Moment(self.0 - duration)
    }
}

impl Sub for Moment {
    type Output = Duration;

    fn sub(self, earlier: Moment) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl SubAssign<Duration> for Moment {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}
