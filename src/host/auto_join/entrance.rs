//! Waits until a node knows its cluster, and opens its data directory for that cluster.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use lovebird_core::error::{StartError, Stopped};
use lovebird_core::format::identity::{ClusterId, NodeId};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::metadata_store::MetadataStore;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;
use lovebird_storage::joining::{end_init_request, is_init_requested, is_unfinished, set_aside};
use lovebird_storage::{DataDirectory, Origin};

use super::PAUSE;
use super::plan::{EmptyNode, Obstacle, Plan, rival_cluster};
use super::survey::{Answer, Survey};
use crate::host::start::Entrance;
use crate::host::{Host, Storage, contacts};

/// A node that waits repeats its reason after so many attempts.
pub(super) const ATTEMPTS_PER_WARNING: u32 = 30;

/// Each of the last attempts before a warning gives slow nodes more time, up to this multiple of the usual.
pub(super) const PATIENCE_MAX: u32 = 5;

impl Host {
    /// Waits for as long as it takes. A directory that does not exist yet stays free for `lovebird import`.
    pub(in crate::host) async fn enter_automatically(
        &self,
        transport: &dyn Transport,
    ) -> Result<Entrance, StartError> {
        let mut reported = None;
        let mut attempts = 0;
        loop {
            attempts = attempts % ATTEMPTS_PER_WARNING + 1;
            let patience = (attempts + PATIENCE_MAX).saturating_sub(ATTEMPTS_PER_WARNING).max(1);
            let survey = Survey::take(&self.config, transport, patience).await;
            if !self.platform.is_start_wanted() {
                return Err(StartError::Stopped(Stopped::Shutdown));
            }
            let obstacle = match self.try_to_enter(transport, &survey).await {
                Ok(ControlFlow::Break(entrance)) => return Ok(entrance),
                Ok(ControlFlow::Continue(obstacle)) => obstacle,
                // The tool releases its lock a moment after it has finished.
                Err(StartError::Locked { .. }) if reported.is_some() => Obstacle::Unfinished,
                Err(error) => return Err(error),
            };
            if attempts == 1 || reported.as_ref() != Some(&obstacle) {
                let contacts = self.config.contacts();
                let silent: Vec<_> =
                    contacts.iter().filter_map(|contact| survey.failures.get(contact)).collect();
                tracing::warn!(?silent, "this node waits for its cluster: {obstacle}");
            }
            reported = Some(obstacle);
            runtime::sleep(PAUSE).await;
        }
    }

    async fn try_to_enter(
        &self,
        transport: &dyn Transport,
        survey: &Survey,
    ) -> Result<ControlFlow<Entrance, Obstacle>, StartError> {
        let is_init_requested = self.take_init_request().await?;
        let exists = self.on_disk(|disk, path| DataDirectory::exists(&*disk, path)).await?;
        if self.on_disk(|disk, path| is_unfinished(&*disk, path)).await {
            return Ok(ControlFlow::Continue(Obstacle::Unfinished));
        }
        let entrance = |storage, if_empty| Entrance {
            storage,
            if_empty,
            contacts: self.config.contacts(),
            names: BTreeSet::new(),
        };

        let mut leftover = None;
        if exists {
            let storage = self.open_storage(self.expected_identity(Origin::FromDirectory), 0).await?;
            if storage.first_log.state().last.is_some() {
                let own = storage.directory.identity().cluster;
                let strangers = survey.answers.iter().filter(|answer| answer.cluster.id != own);
                let addresses: Vec<String> = strangers.map(|answer| answer.address.clone()).collect();
                self.retire_if_replaced(transport, own, &addresses).await.map_err(StartError::Config)?;
                self.check_no_rival(own, survey).await?;
                return Ok(ControlFlow::Break(entrance(storage, IfEmpty::Wait)));
            }
            leftover = Some(storage);
        }

        let node = self.empty_node(leftover.as_ref(), survey, is_init_requested);
        match node.plan(&survey.answers) {
            Plan::Wait(obstacle) => Ok(ControlFlow::Continue(obstacle)),
            Plan::Form => {
                let cluster = ClusterId::of(&self.config.cluster, &node.initial_members);
                close_leftover(leftover, cluster, 0).await?;
                let expected = self.expected_identity(Origin::Initial(node.initial_members));
                Ok(ControlFlow::Break(entrance(self.open_storage(expected, 0).await?, IfEmpty::Form)))
            }
            Plan::Join(Answer { cluster, address, members, .. }) => {
                let origin = contacts::origin(cluster.clone(), &self.config.cluster, self.program.model)?;
                let names =
                    contacts::names(transport, std::slice::from_ref(address), &self.program.groups).await?;
                let storage = match leftover {
                    Some(storage) if members.contains_key(&storage.directory.identity().id) => storage,
                    leftover => {
                        close_leftover(leftover, cluster.id, cluster.key).await?;
                        self.open_storage(self.expected_identity(origin), cluster.key).await?
                    }
                };
                let mut entrance = entrance(storage, IfEmpty::Wait);
                entrance.contacts.push(address.clone());
                entrance.names = names;
                Ok(ControlFlow::Break(entrance))
            }
        }
    }

    /// Keeps a node from serving beside a running cluster of the same name, because clients would reach both. One that this
    /// cluster replaces must meet it, to retire.
    async fn check_no_rival(&self, own: ClusterId, survey: &Survey) -> Result<(), StartError> {
        for rival in survey.leaders().filter(|leader| leader.cluster.id != own) {
            if !self.replaces(rival.cluster.id).await {
                return Err(StartError::Config(rival_cluster(own, rival)));
            }
        }
        Ok(())
    }

    /// A request serves for one attempt. If it stayed, a mistaken `init` could take effect in a later disaster.
    pub(super) async fn take_init_request(&self) -> Result<bool, StartError> {
        let is_requested = self.on_disk(|disk, path| is_init_requested(&*disk, path)).await;
        if is_requested {
            self.on_disk(|disk, path| end_init_request(&*disk, path)).await.map_err(StartError::Storage)?;
        }
        Ok(is_requested)
    }

    /// Describes this node, and warns of a mistaken `init`.
    fn empty_node(&self, leftover: Option<&Storage>, survey: &Survey, is_init_requested: bool) -> EmptyNode {
        let initial_members: BTreeSet<NodeId> = match self.config.joins() {
            true => BTreeSet::new(),
            false => self.config.members.keys().copied().collect(),
        };
        let node = EmptyNode {
            id: self.config.id,
            initial_members,
            disk: leftover.map(|storage| storage.directory.identity().id),
            is_init_requested,
        };
        if node.is_init_requested && (!node.is_founder() || survey.answers.iter().any(Answer::has_data)) {
            tracing::warn!(
                "this node ignores `init`, which works only on the first node, and only if no node has data"
            );
        }
        node
    }
}

/// Closes the directory of an attempt that has received no entry. If that attempt was meant for another cluster,
/// this also moves its files aside.
async fn close_leftover(leftover: Option<Storage>, cluster: ClusterId, key: u64) -> Result<(), StartError> {
    let Some(Storage { directory, log, .. }) = leftover else { return Ok(()) };
    let close = move || {
        log.close();
        let known_key = directory.metadata().load()?.cluster_key;
        if directory.identity().cluster != cluster || ![0, key].contains(&known_key) {
            let place = set_aside(directory)?;
            tracing::info!("moved the files of an attempt to join another cluster to {}", place.display());
        }
        Ok(())
    };
    runtime::blocking(close).await.map_err(StartError::Storage)
}
