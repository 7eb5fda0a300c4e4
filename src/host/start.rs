//! One attempt to start a node.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::Hosting;
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::metadata_store::MetadataStore;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{ClusterInfo, Transport};
use lovebird_core::repair::Repairs;
use lovebird_storage::repair::was_emptied;
use lovebird_storage::{DataDirectory, ExpectedIdentity, Origin, fork};

use super::{AnyNode, FIRST_GROUP, Host, Program, RepairState, Storage, contacts, library_groups, log_limit};

/// What a node finds out about its place in the cluster before it opens its data directory.
struct Discovery {
    /// Whether the data directory has yet to be created.
    is_new: bool,
    /// Whether a repair has moved the node's data aside, perhaps in an earlier run.
    was_emptied: bool,
    /// The addresses of other nodes.
    contacts: Vec<String>,
    /// What the contacts say about their cluster. Only a node that enters it with an empty disk asks them.
    cluster: Option<ClusterInfo>,
    /// The names of that cluster's groups.
    names: BTreeSet<String>,
}

/// An open data directory, and how its node enters the cluster.
pub(super) struct Entrance {
    pub(super) storage: Storage,
    pub(super) if_empty: IfEmpty,
    /// The addresses of other nodes.
    pub(super) contacts: Vec<String>,
    /// The names of the cluster's groups, if the node has had to ask for them.
    pub(super) names: BTreeSet<String>,
}

impl Host {
    pub(super) async fn start_once(&self, repair: &RepairState) -> Result<AnyNode, StartError> {
        let node = self.open_node(repair).await?;
        if let Err(error) = node.join().await {
            let mut retired = Ok(());
            if let StartError::ForeignPeer { ours, .. } = error {
                retired =
                    self.retire_if_replaced(&*self.platform.transport(), ours, &self.config.contacts()).await;
            }
            node.shutdown().await;
            return Err(retired.err().map_or(error, StartError::Config));
        }
        Ok(node)
    }

    /// Opens the node and lets it answer calls. It takes no part in its cluster yet.
    pub(super) async fn open_node(&self, repair: &RepairState) -> Result<AnyNode, StartError> {
        // Wrong settings and a busy port must fail before anything is written.
        self.config.check()?;
        self.program.feeds.check_on_node(&self.program.groups)?;
        self.on_disk(|disk, path| fork::check_not_retired(&*disk, path)).await?;
        let mut listener = self.platform.listen().await?;

        let transport = self.platform.transport();
        let entrance = if self.config.auto_join.is_some() {
            // While this node waits, a closed port spares the other nodes a timeout.
            drop(listener);
            let entrance = self.enter_automatically(&*transport).await?;
            listener = self.platform.listen().await?;
            entrance
        } else if self.needs_init() && self.is_unused().await? {
            drop(listener);
            let is_init_requested = self.wait_for_init(&*transport).await?;
            listener = self.platform.listen().await?;
            self.enter_as_configured(&*transport, repair, is_init_requested).await?
        } else {
            self.enter_as_configured(&*transport, repair, false).await?
        };
        let Entrance { storage, if_empty, contacts, mut names } = entrance;
        if names.is_empty() && if_empty != IfEmpty::Form && !self.holds_groups(&storage).await {
            names = contacts::first_names(&*transport, &contacts).await;
        }
        let new_types = self.check_types().await?;
        let mut program = self.program.clone();
        program.adopt(names);
        let stores = self.platform.group_stores(&storage);
        let identity = storage.directory.identity().clone();
        let is_empty = storage.first_log.state().last.is_none();
        let fork = self.fork_record(&*transport, &identity, is_empty.then_some(&contacts)).await?;

        let parts = Parts {
            identity: identity.clone(),
            group: FIRST_GROUP,
            members: self.config.known_members(),
            contacts,
            if_empty,
            log: storage.first_log,
            snapshots: storage.snapshots,
            metadata: Arc::new(storage.directory.metadata()),
            transport,
            guard: Box::new(storage.directory),
            hosting: None,
            extension: None,
            repairs: Some(Repairs {
                medium: storage.medium,
                is_automatic: self.may_repair(repair),
                mended: repair.mended.clone(),
            }),
            make: Some(program.make.clone()),
            fork,
        };
        let node = self.run_program(program, parts, stores).await?;
        if let Some(known) = new_types {
            self.remember_types(known).await;
        }
        if repair.is_requested {
            node.access().note_repair_request();
        }
        listener(&node);
        self.watch_membership(&node, identity.id, is_empty.then_some(if_empty));
        self.watch_for_successor(&node, identity.cluster);
        Ok(node)
    }

    /// Whether the node's own files know the cluster's groups. Metadata that cannot be read fails the start later, with its advice.
    async fn holds_groups(&self, storage: &Storage) -> bool {
        let metadata = storage.directory.metadata();
        runtime::blocking(move || metadata.load().is_ok_and(|known| !known.replicas.is_empty())).await
    }

    /// Opens the data directory of a node whose settings say whether it forms, joins or replaces.
    async fn enter_as_configured(
        &self,
        transport: &dyn Transport,
        repair: &RepairState,
        is_init_requested: bool,
    ) -> Result<Entrance, StartError> {
        let Discovery { is_new, was_emptied, mut contacts, cluster, names } =
            self.discover(transport, repair).await?;
        // A repair has made its own check.
        let checks_replacement = self.config.replaces && self.config.checks_replacement && !was_emptied;
        if checks_replacement && is_new {
            self.check_former_disk_is_spare(transport, None).await?;
        }
        let cluster_key = cluster.as_ref().map_or(0, |cluster| cluster.key);
        let expected = self.expected_identity(self.origin(cluster)?);
        let storage = self.open_storage(expected, cluster_key).await?;
        // A start that the cluster has refused leaves a directory behind, which is as empty as none.
        if checks_replacement && !is_new && storage.first_log.state().last.is_none() {
            self.check_former_disk_is_spare(transport, Some(storage.directory.identity().id)).await?;
        }

        // A node that a repair has emptied returns like one with a new disk, whatever its settings say.
        let mut if_empty = self.config.if_empty();
        if was_emptied && storage.first_log.state().last.is_none() && !planted::is(Bug::ForgetEmptied) {
            if_empty = IfEmpty::Replace;
            if !is_new {
                contacts.extend(self.known_addresses().await);
            }
        } else if self.needs_init() && !is_init_requested && storage.first_log.state().last.is_none() {
            if_empty = self.without_init(transport, storage.directory.identity().id).await?;
        }
        Ok(Entrance { storage, if_empty, contacts, names })
    }

    async fn discover(
        &self,
        transport: &dyn Transport,
        repair: &RepairState,
    ) -> Result<Discovery, StartError> {
        let was_emptied = self.on_disk(|disk, path| was_emptied(&*disk, path)).await?;
        let is_new = !self.on_disk(|disk, path| DataDirectory::exists(&*disk, path)).await?;

        // The members may have changed since the operator wrote the settings. The old data knows them better.
        let mut contacts = self.config.contacts();
        if was_emptied && is_new {
            contacts.extend(self.known_addresses().await);
        } else {
            contacts.extend(repair.known_addresses.iter().cloned());
        }

        let mut found = Discovery { is_new, was_emptied, contacts, cluster: None, names: BTreeSet::new() };
        if is_new && (was_emptied || self.config.if_empty() != IfEmpty::Form) {
            let cluster = contacts::ask(transport, &found.contacts, FIRST_GROUP).await?;
            // The groups of another cluster say nothing. The caller refuses that cluster by its name.
            if cluster.name == self.config.cluster {
                found.names = contacts::names(transport, &found.contacts, &self.program.groups).await?;
            }
            found.cluster = Some(cluster);
        }
        Ok(found)
    }

    /// Says to which cluster the data directory must belong. `told` is the answer of the contacts.
    fn origin(&self, told: Option<ClusterInfo>) -> Result<Origin, StartError> {
        match told {
            Some(cluster) => contacts::origin(cluster, &self.config.cluster, self.program.model),
            // The operator of a node that joins or replaces its disk may have named the current members.
            // Such a node must not take them for the initial ones.
            None if self.config.if_empty() != IfEmpty::Form => Ok(Origin::FromDirectory),
            None => Ok(Origin::Initial(self.config.members.keys().copied().collect())),
        }
    }

    pub(super) fn expected_identity(&self, origin: Origin) -> ExpectedIdentity {
        ExpectedIdentity {
            cluster_name: self.config.cluster.clone(),
            node: self.config.id,
            model: self.program.model,
            origin,
        }
    }

    /// Starts the engine with the program's services, and then the program's feeds.
    async fn run_program(
        &self,
        program: Program,
        mut parts: Parts,
        stores: Arc<dyn GroupStores>,
    ) -> Result<AnyNode, StartError> {
        let Program { groups: definitions, mut spare, .. } = program;
        spare.extend(program.optional.map(|optional| optional.definition));
        let feeds = program.feeds.prepare(&mut parts, Hosting { definitions, spare, stores });
        if let Some(Hosting { definitions, spare, .. }) = &mut parts.hosting {
            definitions.iter_mut().chain(spare).for_each(library_groups::describe);
        }

        let mut config = self.config.clone();
        if let Some(files) = self.platform.open_files_max() {
            let definitions = parts.hosting.as_ref().map_or(&[][..], |hosting| &hosting.definitions);
            config.history_log_bytes = log_limit::history_bytes_max(files, config.keep, &feeds, definitions);
            config.file_limit = Some(files as u64);
        }

        let node = AnyNode::open_erased((program.make)(), parts, config).await?;
        node.replay_erased(program.make_for_replay);
        feeds.start(&node.access());
        Ok(node)
    }
}
