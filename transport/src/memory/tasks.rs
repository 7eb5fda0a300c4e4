//! Starts tasks for nodes and callers. Each task ends together with its node or its caller.

use std::future::Future;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, AbortRegistration, Abortable, select};
use lovebird_core::ports::runtime::{self, Task};

use super::{NodeHandle, Removal};

/// Starts a task on the node's host. It ends when the node is removed from the network.
pub(super) fn spawn_on(node: &NodeHandle, work: impl Future<Output = ()> + Send + 'static) {
    let removal = node.removal.clone();
    node.host.spawn(Box::pin(async move {
        let work = std::pin::pin!(work);
        select(removal, work).await;
    }));
}

/// A task on the node's host. The task ends when the caller drops this handle, or when the node is removed.
pub(super) struct CallTask(AbortHandle);

impl CallTask {
    pub(super) fn spawn_on(node: &NodeHandle, work: impl Future<Output = ()> + Send + 'static) -> Self {
        CallTask::abortable(node, AbortHandle::new_pair(), work)
    }

    pub(super) fn abortable(
        node: &NodeHandle,
        (handle, registration): (AbortHandle, AbortRegistration),
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        // An aborted task closes its channel to the caller. So the caller notices that the task has ended.
        spawn_on(node, Abortable::new(work, registration).map(drop));
        CallTask(handle)
    }
}

impl Drop for CallTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A task that sends the caller's requests to a node. It ends when this handle is dropped, or when the node is removed.
pub(super) struct RequestSender(Task);

impl RequestSender {
    pub(super) fn spawn(removal: Removal, work: impl Future<Output = ()> + Send + 'static) -> Self {
        RequestSender(runtime::spawn(async move {
            let work = std::pin::pin!(work);
            select(removal, work).await;
        }))
    }
}

impl Drop for RequestSender {
    fn drop(&mut self) {
        self.0.abort();
    }
}
