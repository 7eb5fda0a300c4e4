//! Keeps a client's list of nodes up to date.
//!
//! The client regularly asks a node for the members. The members' addresses are meant for other nodes, and may lead nowhere or elsewhere
//! from the client's network. So the client uses a new address only after the right node has answered there. The client forgets removed
//! members, but never the addresses that it was created with.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Nodes;
use crate::format::identity::ClusterId;
use crate::ports::runtime::{self, join_all};
use crate::ports::transport::{Endpoint, Member, MembershipVersion, Status, Transport};

/// Pause between two requests for the membership.
const INTERVAL: Duration = Duration::from_secs(1);

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// If a member does not answer at its address, the client tries again after this many rounds.
const RETRY_ROUNDS: u64 = 5;

/// Starts a task that runs as long as a client or a subscription uses these nodes.
pub(in crate::client) fn discover(nodes: &Arc<Nodes>, transport: Arc<dyn Transport>) {
    let given = nodes.all().into_iter().map(|(address, _)| address).collect();
    runtime::spawn(Discovery { transport, given, cluster: None, version: None }.run(Arc::downgrade(nodes)));
}

struct Discovery {
    transport: Arc<dyn Transport>,
    /// The addresses that the client was created with.
    given: Vec<String>,
    /// Id and key of the cluster whose members the client knows.
    cluster: Option<(ClusterId, u64)>,
    version: Option<MembershipVersion>,
}

impl Discovery {
    async fn run(mut self, nodes: Weak<Nodes>) {
        for round in 0_u64.. {
            let Some(nodes) = nodes.upgrade() else { return };
            if let Some(status) = self.ask(&nodes).await
                && (status.version != self.version || round.is_multiple_of(RETRY_ROUNDS))
            {
                self.adopt(&nodes, &status).await;
            }
            drop(nodes);
            runtime::sleep(INTERVAL).await;
        }
    }

    /// Returns the status of the first node whose membership is at least as new as the client's.
    async fn ask(&self, nodes: &Nodes) -> Option<Status> {
        for (address, endpoint) in nodes.all() {
            let Some(status) = status_of(nodes, &*endpoint).await else { continue };
            let is_useful = match self.cluster == Some(cluster_of(&status)) {
                true => status.version >= self.version,
                // The cluster may have been restored from a backup. Only a given address may lead the client to another cluster.
                false => status.version.is_some() && self.given.contains(&address),
            };
            if is_useful {
                return Some(status);
            }
        }
        None
    }

    async fn adopt(&mut self, nodes: &Nodes, status: &Status) {
        (self.cluster, self.version) = (Some(cluster_of(status)), status.version);
        let known = nodes.all();
        let is_new = |member: &&Member| known.iter().all(|(address, _)| *address != member.address);
        let checks = status.members.iter().filter(is_new).map(|member| self.verify(nodes, member));
        let mut addresses: Vec<&String> = join_all(checks).await.into_iter().flatten().collect();
        // While a disk is replaced, its node is a member twice.
        addresses.dedup();
        let new = addresses.into_iter().map(|address| (address.clone(), self.transport.endpoint(address)));
        let members = status.members.iter().map(|member| member.address.clone()).collect();
        nodes.update(members, new, |address| {
            self.given.contains(address) || status.members.iter().any(|member| member.address == *address)
        });
    }

    /// Returns the member's address if the member answers there.
    async fn verify<'a>(&self, nodes: &Nodes, member: &'a Member) -> Option<&'a String> {
        let status = status_of(nodes, &*self.transport.endpoint(&member.address)).await?;
        (status.id == member.id && Some(cluster_of(&status)) == self.cluster).then_some(&member.address)
    }
}

async fn status_of(nodes: &Nodes, node: &dyn Endpoint) -> Option<Status> {
    let status = runtime::timeout(REPLY_TIMEOUT, node.status(nodes.group)).await.ok()?.ok()?;
    nodes.cluster.includes(&status.cluster.name).then_some(status)
}

fn cluster_of(status: &Status) -> (ClusterId, u64) {
    (status.cluster.id, status.cluster.key)
}
