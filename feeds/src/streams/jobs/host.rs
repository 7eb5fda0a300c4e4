//! A node's calls to the catalog, to all groups of a version, and to the sources. The errors are sentences.

use std::sync::Arc;

use lovebird_core::client::Client;
use lovebird_core::ports::runtime::{join_all, try_join_all};
use lovebird_core::ports::transport::Read;

use super::VersionId;
use super::catalog::{Catalog, Change, JOBS_NAME, Refusal};
use super::machine::{Answer, AnyJob, Command, Query};
use super::plugin::CatalogCopy;
use super::progress::{LaneId, Order, Positions, Progress};
use super::version::Declared;
use crate::delivery::board::Board;
use crate::delivery::place::Place;
use crate::delivery::registry::{self, Definition, Registry};
use crate::{FIRST, lock};

/// The jobs of one node.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) place: Arc<Place>,
    pub(crate) board: Arc<Board>,
    pub(crate) declared: Vec<Arc<Declared>>,
    pub(super) catalog: CatalogCopy,
}

/// Every command to a job is safe to repeat. So the clients need no session, whose upkeep would wake the groups.
pub(super) async fn clients_of(place: &Place, id: &VersionId) -> Result<Vec<Client<AnyJob>>, String> {
    let groups = place.groups(&id.to_string()).await?;
    (0..groups.count()).map(|number| Ok(groups.client(number)?.retyped().without_session())).collect()
}

pub(super) async fn lanes_of(place: &Place, source: &Definition) -> Result<Vec<LaneId>, String> {
    let numbers = (0..place.groups(&source.source).await?.count()).filter(|number| source.reads(*number));
    Ok(numbers.map(|number| (source.source.clone(), number)).collect())
}

/// The ends of some logs. With `is_fresh`, they include each acknowledged command.
pub(super) async fn ends_of(place: &Place, lanes: Vec<LaneId>, is_fresh: bool) -> Result<Positions, String> {
    let ends = lanes.into_iter().map(|lane| async move {
        match place.groups(&lane.0).await?.client(lane.1)?.backlog(u64::MAX, is_fresh).await {
            Ok(log) => Ok((lane, log.end)),
            Err(error) => Err(format!("{} is unavailable: {error}", label(&lane))),
        }
    });
    Ok(try_join_all(ends).await?.into_iter().collect())
}

pub(super) fn label((name, number): &LaneId) -> String {
    if name == FIRST { "the first state machine".to_owned() } else { format!("{name}/{number}") }
}

fn progress_in(
    id: &VersionId,
    number: usize,
    answer: Result<Answer<()>, String>,
) -> Result<Progress, String> {
    match answer {
        Ok(Answer::Progress(progress)) => Ok(progress),
        Ok(_) => Err(format!("{id}/{number} is no job")),
        Err(error) => Err(format!("{id}/{number} is unavailable: {error}")),
    }
}

impl Host {
    pub(super) fn declared(&self, id: &VersionId) -> Result<&Declared, Refusal> {
        let mut declared = self.declared.iter().map(|declared| &**declared);
        declared.find(|declared| declared.id == *id).ok_or_else(|| {
            let known: Vec<String> = self.declared.iter().map(|declared| declared.id.to_string()).collect();
            Refusal::Final(format!(
                "the node's program has no version {} of a job {:?}; it has {known:?}",
                id.number, id.job
            ))
        })
    }

    /// Whether the cluster has created the groups of a version.
    pub(super) fn has_groups(&self, id: &VersionId) -> bool {
        self.place.ids(&id.to_string()).is_some_and(|ids| !ids.is_empty())
    }

    /// This node's copy of the catalog, which may be out of date.
    pub(super) fn known_catalog(&self) -> Arc<Catalog> {
        lock(&self.catalog).clone()
    }

    async fn catalog_client(&self) -> Result<Client<Catalog>, String> {
        self.place
            .ids(JOBS_NAME)
            .ok_or("the cluster has no jobs until the programs of all nodes have one")?;
        Ok(self.place.groups(JOBS_NAME).await?.client(0)?.retyped().without_session())
    }

    /// Reads the catalog, and updates this node's copy.
    pub(crate) async fn catalog(&self, read: Read) -> Result<Arc<Catalog>, String> {
        let answered = self.catalog_client().await?.query(self.known_catalog().turn, read).await;
        let newer = answered.map_err(|error| format!("{JOBS_NAME} has {error}"))?.answer;
        let mut copy = lock(&self.catalog);
        if let Some(newer) = newer.filter(|newer| newer.turn > copy.turn) {
            *copy = Arc::new(newer);
        }
        Ok(copy.clone())
    }

    /// Returns the turn of the change.
    pub(super) async fn change(&self, id: &VersionId, change: Change) -> Result<u64, Refusal> {
        self.catalog_client()
            .await?
            .propose((id.clone(), change))
            .await
            .map_err(|error| format!("{JOBS_NAME}: {error}"))?
            .reply
    }

    /// Whether the version whose groups have this name is deleted. `None` if the program has no such version.
    pub(crate) async fn is_deleted_version(&self, name: &str) -> Result<Option<bool>, String> {
        let Some(declared) = self.declared.iter().find(|declared| declared.id.to_string() == name) else {
            return Ok(None);
        };
        let catalog = self.catalog(Read::Linearizable).await?;
        Ok(Some(catalog.version(&declared.id).is_some_and(|version| version.is_deleted)))
    }

    pub(crate) async fn registry(&self) -> Result<Registry, String> {
        let answered = self.place.registry().await?.query(registry::Query::State, Read::Linearizable).await;
        Ok(answered.map_err(|error| error.to_string())?.answer.state().unwrap_or_default())
    }

    /// Gives all groups of a version an order. A group that is down does not keep it from the others.
    pub(super) async fn order(&self, id: &VersionId, order: &Order) -> Result<Vec<Progress>, String> {
        let calls =
            clients_of(&self.place, id).await?.into_iter().enumerate().map(|(number, client)| async move {
                let committed = client.propose(Command::Order(order.clone())).await;
                progress_in(id, number, committed.map(|it| it.reply).map_err(|error| error.to_string()))
            });
        join_all(calls).await.into_iter().collect()
    }

    pub(super) async fn progress(&self, id: &VersionId, read: Read) -> Result<Vec<Progress>, String> {
        let calls =
            clients_of(&self.place, id).await?.into_iter().enumerate().map(|(number, client)| async move {
                let answered = client.query(Query::Progress, read).await;
                progress_in(id, number, answered.map(|it| it.answer).map_err(|error| error.to_string()))
            });
        try_join_all(calls).await
    }
}
