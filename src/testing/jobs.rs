//! A test cluster's jobs.

use std::sync::Arc;

use lovebird_core::node::groups::GroupDefinition;

use super::nodes::NodesChange;
use super::untyped::StateReader;
use super::{CLIENT, Cluster, TIMEOUT};
use crate::clients::ClientOptions;
use crate::jobs::{Job, JobClient, JobVersion};
use crate::shards::LazyGroups;
use crate::{GroupClient, Service, StateMachine};

impl<S: Service> Cluster<S> {
    /// Like [`NodeBuilder::job`](crate::NodeBuilder::job). Call it before [`Cluster::started`]. [`Cluster::feeds_delivered`] also waits for
    /// the inputs and outputs of jobs, but not for idle sources.
    #[must_use]
    pub fn with_job<J: StateMachine>(mut self, version: JobVersion<J>) -> Self {
        assert!(
            self.nodes.is_empty(),
            "the nodes run already: call `with_job` before `started`, or use `add_job`"
        );
        self.define_job(version);
        self
    }

    /// Adds a version of a job to a cluster that runs. Restarts the nodes one after the other with the new program. All nodes must be
    /// running.
    ///
    /// The first version of a job has begun when this returns, unless a stream has already deleted records. A later
    /// version waits for [`JobOperator::reprocess`](crate::jobs::JobOperator::reprocess).
    pub async fn add_job<J: StateMachine>(&mut self, version: JobVersion<J>) {
        let job = version.job_name().to_owned();
        self.define_job(version);
        NodesChange(self).untyped().deploy().await;
        self.untyped.wait_for_job(&job).await;
    }

    /// Deletes a version of a job with [`JobOperator::delete`](crate::jobs::JobOperator::delete). Then restarts the nodes one after the
    /// other with a program that lacks this version. All nodes must be running.
    ///
    /// # Panics
    /// If the deletion fails. To remove a live version that no other job [replaces](JobVersion::replaces), first call
    /// [`JobOperator::delete_by_force`](crate::jobs::JobOperator::delete_by_force).
    pub async fn remove_job(&mut self, job: &str, version: u32) {
        NodesChange(self).untyped().remove_job(job, version).await;
    }

    fn define_job<J: StateMachine>(&mut self, version: JobVersion<J>) {
        let (name, count, make) = version.groups();
        // The type of a job's groups does not say where their state is.
        let reader = if version.is_on_disk() { StateReader::OnDisk } else { StateReader::of::<Job<J>>() };
        self.untyped.define_groups(GroupDefinition::new(name.clone(), count, make), reader);
        self.untyped.declare_job(name, Arc::new(move |_, plan| plan.add_job(&version)));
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
