//! The reason why a node stopped. If there are several reasons, the first one is kept.

use std::sync::Mutex;

use tokio::sync::oneshot;

use crate::error::Stopped;
use crate::ports::runtime::lock;

/// Stores the first reason, and sends it to all tasks that wait for it.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    state: Mutex<State>,
    /// The label of the group, unless this is the node's first group. Such a group stops alone.
    group: Option<String>,
}

#[derive(Debug, Default)]
struct State {
    reason: Option<Stopped>,
    waiters: Vec<oneshot::Sender<Stopped>>,
}

impl Stop {
    /// Creates the value for one of the node's further groups.
    pub(crate) fn of_group(label: String) -> Self {
        Stop { state: Mutex::default(), group: Some(label) }
    }

    /// Stops the node for this reason. Later reasons are only logged.
    pub(crate) fn set(&self, reason: Stopped) {
        let waiters = {
            let mut state = lock(&self.state);
            if let Some(first) = &state.reason {
                tracing::debug!(%first, also = %reason, "the node has stopped already; ignoring another reason");
                return;
            }
            state.reason = Some(reason.clone());
            std::mem::take(&mut state.waiters)
        };
        match (&reason, &self.group) {
            (Stopped::Shutdown, Some(_)) => {}
            (_, Some(group)) => {
                tracing::error!(target: "lovebird", group, %reason, "a group is stopping on this node")
            }
            (Stopped::Shutdown | Stopped::Removed(_), None) => tracing::info!(target: "lovebird", "{reason}"),
            _ => tracing::error!(target: "lovebird", %reason, "the node is stopping"),
        }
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
