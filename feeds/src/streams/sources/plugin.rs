//! Joins the sources of one node to the runner of its feeds.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::{join, join3};
use lovebird_core::ports::runtime::join_all;

use super::{SOURCES_NAME, SourceFeed, operators, retained, worker};
use crate::delivery::board::Board;
use crate::delivery::place::Place;
use crate::delivery::runner::Plugin;

pub(crate) struct Sources {
    /// Those that the program had at its start.
    pub(crate) declared: Vec<SourceFeed>,
    /// Also returns those that it has added since.
    pub(crate) all: Box<dyn Fn() -> Vec<SourceFeed> + Send + Sync>,
    /// Whether the node holds the group of the sources, even if the cluster has not created it yet.
    pub(crate) has_staging: bool,
}

#[async_trait]
impl Plugin for Sources {
    async fn run(&self, place: &Arc<Place>, _: &Arc<Board>) {
        let Some(node) = place.node() else { return };
        let workers = join_all(
            self.declared.iter().map(|source| worker::supervise(source.clone(), node.clone(), place.clone())),
        );
        let meters =
            join_all(self.declared.iter().map(|source| retained::measure_at_intervals(source, node, place)));
        // A node shows the sources of its cluster even if its own program lacks them.
        let figures = async {
            if self.has_staging || place.ids(SOURCES_NAME).is_some() {
                operators::publish_figures(node, place, &*self.all).await;
            }
        };
        join3(workers, meters, figures).await;
    }
}

/// Runs a source that was added after the node's start.
pub(crate) async fn run_one(source: SourceFeed, place: Arc<Place>) {
    let Some(node) = place.node() else { return };
    let worker = worker::supervise(source.clone(), node.clone(), place.clone());
    join(worker, retained::measure_at_intervals(&source, node, &place)).await;
}
