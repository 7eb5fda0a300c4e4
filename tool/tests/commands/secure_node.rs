//! One node with TLS in the test's own process, and the tool's backups and restores of it.

use std::path::Path;

use lovebird::operations::operate_tls;
use lovebird::{NodeBuilder, Operator, Service};
use lovebird_tests::real_node::RealNode;

use crate::support::{ToolOutput, run};
use crate::tls::Certificates;

/// Node 1 of the cluster `test`.
pub(crate) struct SecureNode<S> {
    pub(crate) machine: RealNode<S>,
    pub(crate) certificates: Certificates,
}

impl<S: Service + Default> SecureNode<S> {
    pub(crate) fn new(program: impl Fn(NodeBuilder<S>) -> NodeBuilder<S> + Send + 'static) -> Self {
        let machine = RealNode::new("test", S::default);
        let mut node = SecureNode { certificates: Certificates::create_in(machine.path("certs")), machine };
        node.set_program(program);
        node
    }

    /// Like [`RealNode::set_program`], and keeps TLS.
    pub(crate) fn set_program(
        &mut self,
        program: impl Fn(NodeBuilder<S>) -> NodeBuilder<S> + Send + 'static,
    ) {
        let tls = self.certificates.tls("node-1");
        self.machine.set_program(move |builder| program(builder).tls(tls.clone()));
    }

    pub(crate) fn operator(&self) -> Operator {
        operate_tls(self.certificates.tls("operator-admin"), [self.machine.address()])
    }

    /// Adds the node's address and an operator's certificate to a command of the tool.
    pub(crate) fn online(&self, command: &str) -> String {
        format!("{command} --node {} {}", self.machine.address(), self.certificates.flags("operator-admin"))
    }

    /// Deletes the data of the stopped node, and lets the tool import a backup in its place.
    pub(crate) fn import(&self, backup: &Path) -> ToolOutput {
        self.machine.lose_data();
        let data = self.machine.data();
        let identity = format!("--cluster test --id 1 --address {}", self.machine.address());
        run(&format!("import {} --data {} {identity} --retire-old", backup.display(), data.display()))
    }
}
