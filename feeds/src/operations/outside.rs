//! Runs a plan in a process that is no node.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::client::ClientOptions;
use lovebird_core::client::operator::Operator;
use lovebird_core::error::StartError;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;

use super::plan::Plan;
use crate::delivery::place::Place;
use crate::delivery::runner::{self, POLL_INTERVAL};

impl Plan {
    /// Runs the feeds in a process that is no node, until the future is dropped. Ends only if the plan is invalid.
    pub fn run_outside(
        self,
        transport: Arc<dyn Transport>,
        addresses: Vec<String>,
        options: ClientOptions,
    ) -> BoxFuture<'static, StartError> {
        Box::pin(async move {
            if let Err(invalid) = self.check_outside(&addresses) {
                return invalid.into_start_error();
            }
            let nodes = Operator::over(&*transport, addresses.clone());
            loop {
                let place = Arc::new(Place::outside(transport.clone(), addresses.clone(), options));
                let (board, _) = self.new_board();
                tokio::select! {
                    biased;
                    () = until_replaced(&nodes) => tracing::warn!("the cluster was restored or formed anew: the feeds start again from its cursors"),
                    () = runner::run(&self.feeds, &place, &board, self.has_registry()).then(|()| std::future::pending()) => {}
                }
            }
        })
    }
}

/// Returns when only another cluster answers than the one that has answered first.
async fn until_replaced(nodes: &Operator) {
    let mut first = None;
    loop {
        let clusters =
            nodes.statuses().await.into_iter().filter_map(|(_, status)| Some(status.ok()?.cluster));
        let met: Vec<_> =
            clusters.filter(|cluster| cluster.key != 0).map(|cluster| (cluster.id, cluster.key)).collect();
        if met.first().is_some_and(|one| !met.contains(first.get_or_insert(*one))) {
            return;
        }
        runtime::sleep(POLL_INTERVAL * if first.is_some() { 5 } else { 1 }).await;
    }
}
