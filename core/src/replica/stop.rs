//! The reason why a node stopped. If there are several reasons, the first one is kept.
//!
//! The audit only *suspends* a replica, which can be undone. Its log is sound, so it still stores entries and votes. But nothing that comes
//! from its state leaves it: no reply, answer, snapshot or wake. If it is elected, it hands over at once. A replica also suspends itself while
//! it is [parked](super::parking).

use std::sync::Mutex;

use tokio::sync::oneshot;

use crate::error::Stopped;
use crate::ports::runtime::{Signal, lock};

/// Stores the first reason, and sends it to all tasks that wait for it.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    state: Mutex<State>,
    /// The label of the group, unless this is the node's first group. Such a group stops alone.
    group: Option<String>,
    /// Raised when the replica stops, is suspended, or resumes.
    changes: Signal,
}

#[derive(Debug, Default)]
struct State {
    reason: Option<Stopped>,
    /// The log index of the difference for which the audit has suspended the replica.
    suspension: Option<u64>,
    /// The reason why the receipt of the last run keeps the replica parked.
    receipt: Option<Stopped>,
    /// The reason why a record does not fit the replica.
    misfit: Option<Stopped>,
    waiters: Vec<oneshot::Sender<Stopped>>,
}

impl State {
    fn parking(&self) -> Option<Stopped> {
        self.misfit.clone().or_else(|| self.receipt.clone())
    }
}

impl Stop {
    /// Creates the value for one of the node's further groups.
    pub(crate) fn of_group(label: String) -> Self {
        Stop { group: Some(label), ..Stop::default() }
    }

    /// Stops the node for this reason. Later reasons are only logged.
    pub(crate) fn set(&self, reason: Stopped) {
        self.set_and_log(reason, |reason| match (reason, &self.group) {
            (Stopped::Shutdown, Some(_)) => {}
            (_, Some(group)) => {
                tracing::error!(target: "lovebird", group, %reason, "a group is stopping on this node")
            }
            (Stopped::Shutdown | Stopped::Removed(_), None) => tracing::info!(target: "lovebird", "{reason}"),
            _ => tracing::error!(target: "lovebird", %reason, "the node is stopping"),
        });
    }

    /// Like [`Stop::set`], for a damaged store. The next start replaces that, and the node may make this start by itself. So the log
    /// gets no advice about the disk.
    pub(crate) fn set_for_damage(&self, cause: &str) {
        self.set_and_log(Stopped::Storage(cause.to_owned()), |_| {
            tracing::error!(target: "lovebird", group = self.group.as_deref(), reason = cause, "a replica has stopped");
        });
    }

    fn set_and_log(&self, reason: Stopped, log: impl FnOnce(&Stopped)) {
        let waiters = {
            let mut state = lock(&self.state);
            if let Some(first) = &state.reason {
                tracing::debug!(%first, also = %reason, "the node has stopped already; ignoring another reason");
                return;
            }
            state.reason = Some(reason.clone());
            std::mem::take(&mut state.waiters)
        };
        log(&reason);
        self.changes.raise();
        for waiter in waiters {
            let _ = waiter.send(reason.clone());
        }
    }

    /// [`Stopped::summary`], but with the name of a further group.
    pub(crate) fn summary(&self, reason: &Stopped) -> String {
        match &self.group {
            Some(group) => {
                reason.summary().replacen("the node", &format!("this node's replica of {group}"), 1)
            }
            None => reason.summary().to_owned(),
        }
    }

    /// The reason, or `None` if the node has not stopped.
    pub(crate) fn get(&self) -> Option<Stopped> {
        lock(&self.state).reason.clone()
    }

    /// Suspends the replica because of a difference at this log index. `None` lets it serve again.
    pub(crate) fn suspend(&self, index: Option<u64>) {
        lock(&self.state).suspension = index;
        self.changes.raise();
    }

    /// `None` says that the receipt of the last run no longer keeps the replica parked.
    pub(super) fn park_for_receipt(&self, reason: Option<Stopped>) {
        let before = std::mem::replace(&mut lock(&self.state).receipt, reason.clone());
        if before != reason {
            self.changes.raise();
        }
    }

    /// `None` says that the replica has got another state.
    pub(super) fn park_for_misfit(&self, reason: Option<Stopped>) {
        lock(&self.state).misfit = reason;
        self.changes.raise();
    }

    pub(crate) fn misfit(&self) -> Option<Stopped> {
        lock(&self.state).misfit.clone()
    }

    /// The log index of the wake at which the replica has parked, if a copy of another state may cure that. If a new build is to blame, a
    /// copy would only hide its fault, and its rollout would continue.
    pub(crate) fn curable_misfit(&self) -> Option<u64> {
        match *lock(&self.state) {
            State { misfit: Some(Stopped::TimersDiffer { index }), receipt: None, .. } => Some(index),
            _ => None,
        }
    }

    pub(crate) fn parking(&self) -> Option<Stopped> {
        lock(&self.state).parking()
    }

    /// Whether a majority has outvoted the replica, or it has applied a skipped record. Its replies then bind nobody.
    pub(crate) fn is_overruled(&self) -> bool {
        lock(&self.state).suspension.is_some()
    }

    pub(crate) fn suspension(&self) -> Option<Stopped> {
        let state = lock(&self.state);
        state.suspension.map(|index| Stopped::Diverged { index }).or_else(|| state.parking())
    }

    /// Like [`Stop::suspension`], but only for a reason that does not pass by itself.
    pub(crate) fn divergence(&self) -> Option<Stopped> {
        self.suspension().filter(|reason| *reason != Stopped::Unconfirmed)
    }

    /// The reason why the replica serves nobody: it has stopped, or is suspended.
    pub(crate) fn refusal(&self) -> Option<Stopped> {
        self.get().or_else(|| self.suspension())
    }

    pub(crate) async fn until_refusal(&self) -> Stopped {
        self.changes.until(|| self.refusal()).await
    }

    /// Waits until the node stops, and returns the reason.
    pub(crate) async fn wait(&self) -> Stopped {
        let receiver = {
            let mut state = lock(&self.state);
            if let Some(reason) = &state.reason {
                return reason.clone();
            }
            let (waiter, receiver) = oneshot::channel();
            state.waiters.retain(|waiter| !waiter.is_closed());
            state.waiters.push(waiter);
            receiver
        };
        receiver.await.unwrap_or(Stopped::Shutdown)
    }
}
