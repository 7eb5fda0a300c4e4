//! Compares the states of the replicas.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use lovebird_core::client::Client;
use lovebird_core::client::subscription::Event;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::node::Node;
use lovebird_core::ports::runtime;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::{NoService, Service};

use super::UntypedCluster;
use crate::testing::TIMEOUT;

/// How to read the state of a service. Only this part of a comparison needs the service's types.
#[derive(Clone, Copy)]
pub(crate) enum StateReader {
    InMemory(ReadState),
    OnDisk,
}

/// Reads a state through a node's own client. The error is a sentence.
type ReadState = fn(NodeId, Client<NoService>) -> BoxFuture<'static, Result<State, String>>;

/// The encoded state of one replica.
pub(crate) struct State {
    node: NodeId,
    index: u64,
    version: u32,
    bytes: Vec<u8>,
}

impl StateReader {
    pub(crate) fn of<S: Service>() -> StateReader {
        if S::IS_ON_DISK {
            StateReader::OnDisk
        } else {
            StateReader::InMemory(|node, client| Box::pin(read_state::<S>(node, client.retyped())))
        }
    }
}

async fn read_state<S: Service>(node: NodeId, client: Client<S>) -> Result<State, String> {
    let first = client.subscribe_with_state().next().await;
    let Ok(Event::State { index, version, snapshot }) = first else {
        return Err(format!("node {node} does not give its state: {first:?}"));
    };
    let mut bytes = Vec::new();
    Values::<S>::write_state(version, &snapshot, &mut bytes)
        .map_err(|error| format!("the state of node {node}: {error}"))?;
    Ok(State { node, index, version, bytes })
}

impl UntypedCluster {
    pub(crate) fn assert_equal_states(&self, reader: StateReader) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.compare_first_group(reader).await;
            for (name, reader) in self.names.iter().filter(|(name, _)| !self.is_deleted(name)) {
                self.compare_groups(name, *reader).await;
            }
        })
    }

    async fn compare_first_group(&self, reader: StateReader) {
        // A new leader does not know the commit index yet. But it will commit its whole log.
        self.until("all nodes have applied their whole log", || {
            let statuses = self.nodes.values().map(Node::status);
            let indexes: BTreeSet<u64> = statuses.flat_map(|status| [status.applied, status.last]).collect();
            (indexes.len() == 1).then_some(())
        })
        .await;
        let StateReader::InMemory(read) = reader else {
            return self.compare_stores("", self.nodes.keys().map(|id| (*id, 0)).collect()).await;
        };
        let clients = self.nodes.iter().map(|(id, node)| (*id, node.client())).collect();
        let State { node, index, version, bytes } = self.common_state("", clients, read).await;
        let restored = (self.make)(node).restore_and_write(version, &bytes);
        let restored = restored.unwrap_or_else(|error| panic!("the state of node {node}: {error}"));
        assert!(restored == bytes, "`restore` does not restore the whole state of log index {index}");
    }

    /// For each group of `name`, waits until all running replicas have applied the same commands, and compares
    /// their states.
    async fn compare_groups(&self, name: &str, reader: StateReader) {
        for number in 0..self.groups(name).await.count() {
            let holders = runtime::timeout(TIMEOUT, self.equally_far(name, number)).await;
            let holders = holders.unwrap_or_else(|_| {
                self.time_out(&format!("the replicas of {name}/{number} have applied their whole log"))
            });
            let prefix = format!("{name}/{number}: ");
            let StateReader::InMemory(read) = reader else {
                let replicas = holders.iter().map(|(id, replica)| (*id, replica.group)).collect();
                self.compare_stores(&prefix, replicas).await;
                continue;
            };
            let mut clients = Vec::new();
            for (id, _) in holders {
                let own = self.node(id).groups(name).await;
                clients.push((id, own.unwrap_or_else(|error| panic!("node {id}: {error}")).group(number)));
            }
            self.common_state(&prefix, clients, read).await;
        }
    }

    /// Returns the state that all these nodes have. Panics if two differ, with a message that begins with `prefix`.
    async fn common_state(
        &self,
        prefix: &str,
        clients: Vec<(NodeId, Client<NoService>)>,
        read: ReadState,
    ) -> State {
        let mut common: Option<State> = None;
        for (id, client) in clients {
            let waited_for = format!("{prefix}node {id} gives its state");
            let state = tokio::select! {
                biased;
                state = read(id, client) => state.unwrap_or_else(|error| panic!("{prefix}{error}")),
                reason = self.until(&waited_for, || self.node(id).unfit_state()) => {
                    panic!("{prefix}node {id} cannot take a snapshot: {reason}")
                }
            };
            match &common {
                None => common = Some(state),
                Some(State { node, index, bytes, .. }) => {
                    assert!(
                        state.index == *index,
                        "{prefix}commands were proposed while the states were compared"
                    );
                    assert!(
                        state.bytes == *bytes,
                        "{prefix}nodes {node} and {id} differ at log index {index}"
                    );
                }
            }
        }
        common.expect("no replica runs, so there is no state to compare")
    }

    /// Panics if the stores of these replicas differ. Each message begins with `prefix`.
    async fn compare_stores(&self, prefix: &str, replicas: Vec<(NodeId, GroupId)>) {
        let mut common = None;
        for (id, group) in replicas {
            let described = self.node(id).describe_store(group).await;
            let (index, text) =
                described.unwrap_or_else(|error| panic!("{prefix}the store of node {id}: {error}"));
            let (other, other_index, expected) = common.get_or_insert_with(|| (id, index, text.clone()));
            assert!(index == *other_index, "{prefix}commands were proposed while the states were compared");
            let [theirs, own] = [&*expected, &text].map(|text| String::from_utf8_lossy(text));
            let difference = || similar::TextDiff::from_lines(&*theirs, &*own).unified_diff().to_string();
            assert!(
                text == *expected,
                "{prefix}nodes {other} and {id} differ at log index {index}:\n{:.2000}",
                difference()
            );
        }
    }
}
