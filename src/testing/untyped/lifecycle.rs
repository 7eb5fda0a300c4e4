//! Starts the nodes through the host, and ends them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;

use super::UntypedCluster;
use crate::host::{AnyNode, AutoJoin, Config, Host, Program};
use crate::testing::platform::{CLUSTER, DATA_DIR, MemoryPlatform};

impl UntypedCluster {
    pub(crate) fn kill(&mut self, id: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.network.unregister(&self.address(id));
            // A node without power sends nothing. Links that the test has cut itself stay cut.
            let mut reachable = self.ids();
            reachable.retain(|other| !self.network.is_cut(&self.address(id), &self.address(*other)));
            reachable.iter().for_each(|other| self.cut(id, *other));
            self.nodes.remove(&id).unwrap_or_else(|| panic!("node {id} does not run")).abort().await;
            self.machines[&id].disk.crash();
            reachable.iter().for_each(|other| self.heal(id, *other));
        })
    }

    pub(crate) fn kill_all(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.kill(id).await;
            }
        })
    }

    pub(crate) fn shut_down(&mut self, id: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.nodes.remove(&id).unwrap_or_else(|| panic!("node {id} does not run")).shutdown().await;
            self.network.unregister(&self.address(id));
        })
    }

    pub(crate) fn restart(&mut self, id: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.start_again(id, IfEmpty::Form).await {
                panic!("node {id} cannot start: {error}");
            }
        })
    }

    /// Gives the nodes the present program, as a rolling upgrade does, and waits until the cluster has its groups.
    pub(crate) fn deploy(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            assert!(!self.nodes.is_empty(), "no node runs: call `started` first");
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.shut_down(id).await;
                self.restart(id).await;
                self.leader().await;
            }
            self.wait_for_groups().await;
        })
    }

    pub(crate) fn start_nodes(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // A new network holds no former cluster, so the founder need not listen for one.
            let listens = std::mem::replace(&mut self.config.listens_before_founding, false);
            for id in self.ids() {
                self.restart(id).await;
            }
            self.config.listens_before_founding = listens;
        })
    }

    pub(crate) fn start_again(
        &mut self,
        id: NodeId,
        if_empty: IfEmpty,
    ) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            assert!(!self.nodes.contains_key(&id), "node {id} still runs: kill it first");
            let started = match &self.real {
                Some(real) => {
                    assert!(!runtime::is_virtual(), "virtual time does not wait for real sockets and disks");
                    let config = Config {
                        cluster: "test".to_owned(),
                        data_dir: self.data_dir(id),
                        ..self.config(id, if_empty)
                    };
                    (real.start)(config, self.program(id)).await
                }
                None => self.host_in_memory(id, if_empty).start().await,
            };
            self.keep(id, started)
        })
    }

    pub(crate) fn open(&mut self, id: NodeId, if_empty: IfEmpty) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            let opened = self.host_in_memory(id, if_empty).open().await;
            self.keep(id, opened)
        })
    }

    fn keep(&mut self, id: NodeId, started: Result<AnyNode, StartError>) -> Result<(), StartError> {
        self.has_started = true;
        self.take_starting();
        let node = started.inspect_err(|_| self.network.unregister(&self.address(id)))?;
        self.nodes.insert(id, node);
        Ok(())
    }

    /// If a test has cancelled a start, the node may listen already. It then counts as running, so that it can be killed.
    pub(crate) fn keep_half_started(&mut self) {
        if let Some(node) = self.take_starting() {
            self.nodes.insert(node.access().id(), node);
        }
    }

    fn take_starting(&self) -> Option<AnyNode> {
        self.starting.lock().expect("nothing panics under this lock").take()
    }

    fn host_in_memory(&mut self, id: NodeId, if_empty: IfEmpty) -> Host {
        self.check_clock();
        self.is_virtual = runtime::is_virtual();
        let machine = &self.machines[&id];
        let program = self.program(id);
        let platform = MemoryPlatform {
            network: self.network.clone(),
            address: machine.address.clone(),
            disk: Arc::new(machine.disk.mount()),
            incarnation: machine.incarnation,
            has_groups: !program.groups.is_empty() || program.feeds.has_registry(),
            advanced_time_ns: self.advanced_time_ns.load(Ordering::Relaxed),
            stores: machine.stores.clone(),
            listening: self.starting.clone(),
        };
        Host { config: self.config(id, if_empty), program, platform: Arc::new(platform) }
    }

    fn config(&self, id: NodeId, if_empty: IfEmpty) -> Config {
        let wall_clock = self.clocks.get(&id).copied().unwrap_or(self.config.wall_clock);
        let mut config = Config {
            cluster: CLUSTER.to_owned(),
            id,
            listen: self.address(id),
            replaces: if_empty == IfEmpty::Replace,
            data_dir: DATA_DIR.into(),
            wall_clock,
            admits_nodes: self.joins_automatically,
            auto_join: self
                .joins_automatically
                .then(|| AutoJoin { candidates: Vec::new(), initial_nodes: self.initial_members.len() }),
            zone: self.zone_of.as_ref().map(|zone_of| zone_of(id)).or_else(|| self.config.zone.clone()),
            ..self.config.clone()
        };
        // An initial member names the initial members. A node that joins has all others as its contacts.
        if self.initial_members.contains(&id) && if_empty != IfEmpty::Wait {
            config.members = self.initial_members.iter().map(|id| (*id, self.address(*id))).collect();
        } else {
            config.join = self.others(id).iter().map(|id| self.address(*id)).collect();
        }
        config
    }

    fn program(&self, id: NodeId) -> Program {
        let make = self.make.clone();
        let mut program = Program::new(self.model, Arc::new(move || make(id)));
        program.groups = (self.define)(id);
        program.groups.iter_mut().for_each(|name| name.replicas = self.replicas.or(name.replicas));
        self.feeds.iter().for_each(|declare| declare(id, &mut program.feeds));
        program
    }
}
