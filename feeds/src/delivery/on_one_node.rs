//! Runs a task on the node that leads the first group. Its fencing token is the term.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;

use crate::delivery::board::Board;
use crate::delivery::isolation::panic_text;
use crate::delivery::place::Place;
use crate::delivery::runner::{AbortOnDrop, POLL_INTERVAL, Plugin};

const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(1);

pub(crate) type Work = Arc<dyn Fn(u64) -> BoxFuture<'static, ()> + Send + Sync>;

/// The tasks that a program has declared.
pub(crate) struct OnOneNode(pub(crate) Vec<Work>);

#[async_trait::async_trait]
impl Plugin for OnOneNode {
    async fn run(&self, place: &Arc<Place>, _: &Arc<Board>) {
        if let Some(node) = place.node() {
            runtime::join_all(self.0.iter().map(|work| supervise(node.clone(), work.clone()))).await;
        }
    }
}

pub(crate) async fn supervise(node: NodeAccess, work: Work) {
    let mut running: Option<(u64, AbortOnDrop)> = None;
    loop {
        let term = node.leading_term();
        if term != running.as_ref().map(|(term, _)| *term) {
            drop(running);
            running = term.map(|term| (term, AbortOnDrop(runtime::spawn(run(work.clone(), term)))));
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
}

async fn run(work: Work, token: u64) {
    while let Err(panic) = AssertUnwindSafe(async { work(token).await }).catch_unwind().await {
        tracing::error!("the task of `on_one_node` has panicked, and starts again: {}", panic_text(&*panic));
        drop(panic);
        runtime::sleep(PAUSE_AFTER_PANIC).await;
    }
}
