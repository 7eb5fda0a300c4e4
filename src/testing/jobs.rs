//! A test cluster's jobs.

use std::sync::Arc;

use super::{CLIENT, Cluster, TIMEOUT};
use crate::jobs::{JobClient, JobVersion};
use crate::{ClientOptions, GroupClient, LazyGroups, Service, StateMachine};

impl<S: Service> Cluster<S> {
    /// Like [`NodeBuilder::job`](crate::NodeBuilder::job). Call it before [`Cluster::started`]. [`Cluster::feeds_delivered`] also waits for
    /// the inputs and outputs of jobs, but not for idle sources.
    #[must_use]
    pub fn with_job<J: StateMachine>(self, version: JobVersion<J>) -> Self {
        let (name, count, make) = version.groups();
        self.with_groups(name, count, make).with_plan(move |_, plan| plan.add_job(&version))
    }

    /// Creates a client for the live version of a job. Its timeout is one minute.
    pub fn job<J: StateMachine<Query: Clone>>(&self, name: &str) -> JobClient<J> {
        let addresses: Vec<String> = self.nodes.keys().map(|id| self.address(*id)).collect();
        let transport = Arc::new(self.network.transport(CLIENT));
        let groups = LazyGroups::new(name, move |name| {
            let (transport, addresses) = (transport.clone(), addresses.clone());
            Box::pin(async move {
                GroupClient::connect(transport, addresses, &name, ClientOptions::default()).await
            })
        });
        JobClient::new(groups.with_timeout(TIMEOUT))
    }
}
