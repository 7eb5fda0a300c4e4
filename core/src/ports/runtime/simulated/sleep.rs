//! Timers of a node.
//!
//! madsim cannot cancel a timer. madsim's own sleep sets a new timer at each poll. Each of these timers keeps a waker in memory, and the
//! waker keeps its task in memory. Consensus polls its deadlines with every message. With madsim's own sleep, each poll would add a timer,
//! and these timers would use more and more memory. Therefore [`Sleep`] does not set a timer at each poll. Its timer holds only an
//! [`Alarm`]. The alarm holds the waker of the last poll, and drops that waker when the sleep is dropped.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use super::Instant;
use super::node::{self, Node};
use crate::ports::runtime::{Elapsed, lock};

/// Becomes ready when the clock of its node shows the deadline. Always takes at least one millisecond.
#[must_use = "a sleep does nothing unless awaited"]
pub struct Sleep {
    node: Arc<Node>,
    deadline: Instant,
    /// `None` before the first poll.
    alarm: Option<Arc<Alarm>>,
}

impl Sleep {
    pub(super) fn new(duration: Duration) -> Self {
        let node = node::current();
        let deadline = node.now() + duration;
        Sleep { node, deadline, alarm: None }
    }

    pub(super) fn until(deadline: Instant) -> Self {
        Sleep { node: node::current(), deadline, alarm: None }
    }

    fn set_alarm(&mut self, waker: &Waker) {
        let alarm = Arc::new(Alarm(Mutex::new(State::Set(waker.clone()))));
        // Polling madsim's sleep sets a timer. That timer remains even if madsim's sleep is dropped.
        let mut timer = self.node.time().sleep(self.node.true_time_until(self.deadline));
        let alarm_waker = Waker::from(alarm.clone());
        let polled = Pin::new(&mut timer).poll(&mut Context::from_waker(&alarm_waker));
        assert!(polled.is_pending(), "madsim's sleep must last at least 1 ms, but it ended at once");
        self.alarm = Some(alarm);
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(alarm) = &self.alarm {
            if alarm.wait(context.waker()).is_pending() {
                return Poll::Pending;
            }
            if self.node.now() >= self.deadline {
                return Poll::Ready(());
            }
            // The node's clock has slowed down since the timer was set, so the clock does not show the deadline yet. Set another timer.
        }
        self.set_alarm(context.waker());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(alarm) = &self.alarm {
            alarm.cancel();
        }
    }
}

/// Connects a timer with the waker of a task. The timer cannot be cancelled, but the waker can be removed.
struct Alarm(Mutex<State>);

enum State {
    Set(Waker),
    Fired,
    Cancelled,
}

impl Alarm {
    fn replace(&self, state: State) -> State {
        std::mem::replace(&mut *lock(&self.0), state)
    }

    /// Returns `Ready` if the timer has fired. Otherwise stores `waker` in place of the previous waker. The alarm will call this waker.
    fn wait(&self, waker: &Waker) -> Poll<()> {
        let mut state = lock(&self.0);
        match &mut *state {
            State::Fired => return Poll::Ready(()),
            State::Set(old) if old.will_wake(waker) => {}
            old => *old = State::Set(waker.clone()),
        }
        Poll::Pending
    }

    fn cancel(&self) {
        self.replace(State::Cancelled);
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        // Change the state before waking the task. Waking may drop a task together with its sleep, and dropping the sleep locks this state.
        if let State::Set(waker) = self.replace(State::Fired) {
            waker.wake();
        }
    }
}

/// A future with a deadline. Each poll first polls the future, and then checks the deadline. So if a result is ready exactly at the
/// deadline, the caller gets the result and not a timeout.
#[must_use = "a timeout does nothing unless awaited"]
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Timeout<F> {
    pub(super) fn new(future: F, sleep: Sleep) -> Self {
        Timeout { future: Box::pin(future), sleep }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(value) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(value));
        }
        Pin::new(&mut self.sleep).poll(context).map(|()| Err(Elapsed))
    }
}
