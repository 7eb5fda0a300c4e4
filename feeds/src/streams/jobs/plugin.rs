//! Joins the jobs of one node to the runner of its feeds.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;

use super::catalog::Catalog;
use super::control;
use super::host::Host;
use super::pipe::JobOutlet;
use super::version::Declared;
use crate::delivery::board::Board;
use crate::delivery::place::Place;
use crate::delivery::runner::{Plugin, Terms};
use crate::{Feed, lock};

/// What one node knows of the catalog.
pub(super) type CatalogCopy = Arc<Mutex<Arc<Catalog>>>;

pub(crate) struct Jobs {
    declared: Vec<Arc<Declared>>,
    catalog: CatalogCopy,
}

impl Jobs {
    pub(crate) fn new(declared: Vec<Arc<Declared>>) -> Jobs {
        Jobs { declared, catalog: CatalogCopy::default() }
    }

    pub(crate) fn host(&self, place: Arc<Place>, board: Arc<Board>) -> Host {
        Host { place, board, declared: self.declared.clone(), catalog: self.catalog.clone() }
    }
}

#[async_trait]
impl Plugin for Jobs {
    async fn run(&self, place: &Arc<Place>, board: &Arc<Board>) {
        if !self.declared.is_empty() {
            control::run(&self.host(place.clone(), board.clone())).await;
        }
    }

    fn terms(&self, feed: &Feed) -> Option<Terms> {
        let version = &JobOutlet::of(feed)?.settings.id;
        let catalog = lock(&self.catalog);
        Some(Terms {
            delivers: catalog.is_fed(version),
            holds_log: !catalog.rests(version),
            hold_bytes: feed.hold_bytes.saturating_add(catalog.backlog_bytes(version)),
        })
    }
}

/// Whether a feed brings a job its input.
pub(crate) fn is_input(feed: &Feed) -> bool {
    JobOutlet::of(feed).is_some()
}
