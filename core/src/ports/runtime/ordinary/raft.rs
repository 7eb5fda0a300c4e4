//! The runtime for openraft in production: tokio, with tasks that the trace can count.

use std::cell::Cell;
use std::future::{Future, Ready, ready};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either};
use openraft_rt::{AsyncRuntime, Instant, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::error::Elapsed;
use tokio::time::{Sleep, Timeout};

use crate::ports::runtime::{trace, watch};

/// Starts a task. The task is boxed, so that tokio's code is not compiled again for each kind of task.
pub(super) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: BoxFuture<'static, T> = Box::pin(task);
    tokio::spawn(trace::counted(task))
}

/// openraft may repeat a sleep until its deadline has passed. But a paused clock moves only if a sleep is real.
fn may_skip_sleep(now: TokioInstant) -> bool {
    const SKIPS_AT_ONE_INSTANT_MAX: u32 = 1000;
    thread_local! {
        static SKIPS: Cell<Option<(TokioInstant, u32)>> = const { Cell::new(None) };
    }
    let skips = SKIPS.get().filter(|(instant, _)| *instant == now).map_or(0, |(_, skips)| skips + 1);
    SKIPS.set(Some((now, skips)));
    skips < SKIPS_AT_ONE_INSTANT_MAX
}

/// The runtime for openraft. Only openraft's test suite creates a value of this type.
#[derive(Debug)]
pub struct Raft(TokioRuntime);

impl AsyncRuntime for Raft {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Either<Ready<()>, Sleep>;
    type Instant = TokioInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = watch::Channels;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Either::Right(TokioRuntime::sleep(duration))
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        // If two syncs end together, openraft sleeps for 1 µs. tokio's timer would extend this sleep to 1 or 2 ms.
        let now = <TokioInstant as Instant>::now();
        match deadline > now + Duration::from_micros(1) || !may_skip_sleep(now) {
            true => Either::Right(TokioRuntime::sleep_until(deadline)),
            false => Either::Left(ready(())),
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: TokioInstant, future: F) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Raft(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_loop_of_tiny_sleeps_lets_a_paused_clock_reach_its_deadline() {
        let deadline = <TokioInstant as Instant>::now() + Duration::from_nanos(400);
        for _ in 0..2000 {
            Raft::sleep_until(deadline).await;
        }
        assert!(<TokioInstant as Instant>::now() >= deadline);
    }
}
