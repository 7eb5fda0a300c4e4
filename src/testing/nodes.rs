//! Starts and kills the nodes.

use std::path::Path;
use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::Node;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::service::Service;

use super::Cluster;
use super::untyped::{RealMachines, UntypedCluster};
use crate::NodeBuilder;

impl<S: Service> Cluster<S> {
    /// Simulates a power failure of a node. The node's disk keeps only the data that was synced.
    pub async fn kill(&mut self, id: NodeId) {
        NodesChange(self).untyped().kill(id).await;
    }

    /// Ends all running nodes.
    pub async fn kill_all(&mut self) {
        NodesChange(self).untyped().kill_all().await;
    }

    /// Stops a node in good order, with [`Node::shutdown`]. A leader first hands over.
    pub async fn shut_down(&mut self, id: NodeId) {
        NodesChange(self).untyped().shut_down(id).await;
    }

    /// Starts a killed node again.
    pub async fn restart(&mut self, id: NodeId) {
        NodesChange(self).untyped().restart(id).await;
    }

    /// Starts a new node, which waits until [`Operator::change`](crate::Operator::change) adds it.
    #[doc(hidden)]
    pub async fn join(&mut self, id: NodeId) {
        self.untyped.add_machine(id);
        if let Err(error) = self.start_again(id, IfEmpty::Wait).await {
            panic!("node {id} cannot start: {error}");
        }
    }

    #[doc(hidden)]
    pub async fn start_again(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<(), StartError> {
        NodesChange(self).untyped().start_again(id, if_empty).await
    }

    /// The first half of a start in memory. The second half is [`Node::join`].
    #[doc(hidden)]
    pub async fn open(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<Node<S>, StartError> {
        NodesChange(self).untyped().open(id, if_empty).await?;
        Ok(self.node(id).clone())
    }

    /// Gives the nodes real sockets, and data directories in `folder`. The cluster's name is `test`. Only `adjust` can give
    /// them groups. Links cannot be cut, and only the nodes have clients.
    #[doc(hidden)]
    pub fn on_machine(
        mut self,
        folder: impl AsRef<Path> + Send + Sync + 'static,
        free_address: fn() -> String,
        adjust: impl Fn(NodeId, NodeBuilder<S>) -> NodeBuilder<S> + Send + Sync + 'static,
    ) -> Self {
        self.untyped.use_real_machines(RealMachines {
            folder: Box::new(folder),
            free_address,
            start: Box::new(move |config, program| {
                let builder = adjust(config.id, NodeBuilder::prepared(config, program));
                Box::pin(async move { Ok(builder.start().await?.retyped()) })
            }),
        });
        self
    }

    /// Gives the nodes that start from now on another service.
    #[doc(hidden)]
    pub fn set_service(&mut self, make: impl Fn(NodeId) -> S + Send + Sync + 'static) {
        self.untyped.make = Arc::new(move |id| make(id).erase());
    }
}

/// Lives while nodes start or end. Then it updates the typed handles, even if the test has cancelled the call.
pub(super) struct NodesChange<'a, S: Service>(pub(super) &'a mut Cluster<S>);

impl<S: Service> NodesChange<'_, S> {
    pub(super) fn untyped(&mut self) -> &mut UntypedCluster {
        &mut self.0.untyped
    }
}

impl<S: Service> Drop for NodesChange<'_, S> {
    fn drop(&mut self) {
        let Cluster { untyped, typed_nodes } = &mut *self.0;
        untyped.keep_half_started();
        typed_nodes.clear();
        for (id, node) in &untyped.nodes {
            typed_nodes.push((*id, node.clone().retyped()));
        }
    }
}
