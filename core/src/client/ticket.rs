//! The state that a command shares with its caller: one allocation, one lock and one waker.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use crate::ports::runtime::lock;
use crate::ports::transport::Outcome;
use crate::ports::transport::outcome::unknown;

#[derive(Debug, Default)]
struct State {
    stage: Stage,
    /// The outcome, until the caller takes it.
    outcome: Option<Outcome>,
    is_finished: bool,
    /// Whether the command has failed because the nodes deny access.
    is_denied: bool,
    caller: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The command is in the queue.
    #[default]
    Waiting,
    /// The command may enter the log.
    Sent,
    /// The caller gave up while the command was in the queue. The command is never sent.
    Abandoned,
}

/// Changes the stage if it is `from`. Returns whether the stage is `to` now.
fn step(state: &Mutex<State>, from: Stage, to: Stage) -> bool {
    let stage = &mut lock(state).stage;
    if *stage == from {
        *stage = to;
    }
    *stage == to
}

/// The caller's side.
#[derive(Debug)]
pub(crate) struct Ticket(Arc<Mutex<State>>);

impl Ticket {
    pub(crate) fn new() -> (Ticket, Responder) {
        let state = Arc::new(Mutex::default());
        (Ticket(state.clone()), Responder { state, outcome: None })
    }

    pub(crate) fn poll_outcome(&self, context: &mut Context<'_>) -> Poll<Outcome> {
        let mut state = lock(&self.0);
        if state.is_finished {
            return Poll::Ready(
                state
                    .outcome
                    .take()
                    .unwrap_or_else(|| unknown("an earlier call has already returned the outcome")),
            );
        }
        state.caller = Some(context.waker().clone());
        Poll::Pending
    }

    /// Whether the command has failed because the nodes deny access.
    pub(crate) fn is_denied(&self) -> bool {
        lock(&self.0).is_denied
    }

    /// Called when the caller gives up. Returns `true` if the command was still in the queue. In this case, the command is never committed.
    pub(crate) fn abandon(&self) -> bool {
        step(&self.0, Stage::Waiting, Stage::Abandoned)
    }
}

/// The command's side. The caller gets the outcome when this value is dropped.
#[derive(Debug)]
pub(crate) struct Responder {
    state: Arc<Mutex<State>>,
    outcome: Option<Outcome>,
}

impl Responder {
    /// Called before the command is sent. Returns `false` if the caller has given up. In this case, the sender must drop the command.
    pub(crate) fn begin_sending(&self) -> bool {
        step(&self.state, Stage::Waiting, Stage::Sent)
    }

    /// Called when a sent command returns to the queue, because it certainly did not enter the log.
    pub(crate) fn wait_again(&self) {
        step(&self.state, Stage::Sent, Stage::Waiting);
    }

    /// Whether the caller has dropped its ticket.
    pub(crate) fn is_closed(&self) -> bool {
        Arc::strong_count(&self.state) == 1
    }

    /// Wakes the caller, so that it checks its deadline. This is cheaper than a timer for each command.
    pub(crate) fn wake(&self) {
        let caller = lock(&self.state).caller.take();
        caller.into_iter().for_each(Waker::wake);
    }

    /// Called before [`Responder::finish`] if the nodes deny access.
    pub(crate) fn deny(&self) {
        lock(&self.state).is_denied = true;
    }

    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let ended = || unknown("the node or the client's runtime ended while the command was in flight");
        let mut state = lock(&self.state);
        (state.outcome, state.is_finished) = (Some(self.outcome.take().unwrap_or_else(ended)), true);
        let caller = state.caller.take();
        drop(state);
        caller.into_iter().for_each(Waker::wake);
    }
}
