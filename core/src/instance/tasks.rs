//! Tasks that end together.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;

use crate::error::Stopped;
use crate::ports::runtime::{self, Task, lock};
use crate::replica::stop::Stop;
use crate::service::panics::panic_text;

/// The tasks of one owner, such as an instance. They end when the owner ends.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<State>);

#[derive(Default)]
struct State {
    tasks: Vec<Task>,
    has_ended: bool,
}

impl Tasks {
    /// Adds a task that ends with the others. If the other tasks have already ended, aborts the new task at once.
    pub(crate) fn add(&self, task: Task) {
        let mut state = lock(&self.0);
        if state.has_ended {
            task.abort();
        } else {
            state.tasks.retain(|task| !task.has_ended());
            state.tasks.push(task);
        }
    }

    /// Aborts all tasks. Returns the tasks, so that the caller can wait until they have ended.
    pub(crate) fn abort(&self) -> Vec<Task> {
        let mut state = lock(&self.0);
        state.has_ended = true;
        state.tasks.iter().for_each(Task::abort);
        std::mem::take(&mut state.tasks)
    }

    pub(super) async fn end(&self) {
        for task in self.abort() {
            task.ended().await;
        }
    }
}

/// Starts a task that is necessary for an instance. If the task panics, `stop` gets the reason.
pub(crate) fn spawn_critical(stop: &Arc<Stop>, task: impl Future<Output = ()> + Send + 'static) -> Task {
    let stop = stop.clone();
    runtime::spawn(async move {
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            stop.set(Stopped::Internal(format!("one of the node's tasks panicked: {}", panic_text(&*panic))));
        }
    })
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_stops_if_one_of_its_tasks_panics() {
        let stop = Arc::new(Stop::default());
        spawn_critical(&stop, async { panic!("out of luck") });
        let reason = stop.wait().await;
        assert!(reason.to_string().contains("out of luck"), "{reason}");
    }
}
