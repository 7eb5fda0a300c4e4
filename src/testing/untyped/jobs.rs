//! Adds jobs to the nodes' program, and takes them out.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::ports::runtime;

use super::{DeclareFeeds, POLL_INTERVAL, UntypedCluster};
use crate::jobs::{JobOperator, Stage, VersionStatus};
use crate::testing::TIMEOUT;

impl UntypedCluster {
    /// Adds a version of a job to the nodes' program. `name` is that of the version's groups, such as `totals.v2`.
    pub(crate) fn declare_job(&mut self, name: String, declare: DeclareFeeds) {
        self.feeds.push(declare.clone());
        self.jobs.push((name, declare));
    }

    /// Waits until a version of the job has begun, or says why it does not.
    pub(crate) fn wait_for_job<'a>(&'a self, job: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let operator = self.operator();
            let is_settled = |version: &VersionStatus| {
                version.job == job && (version.stage != Stage::Waiting || version.trouble.is_some())
            };
            let waiting = async {
                while !JobOperator::new(&operator).status().await.is_ok_and(|all| all.iter().any(is_settled))
                {
                    runtime::sleep(10 * POLL_INTERVAL).await;
                }
            };
            runtime::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| self.time_out("the job has begun"));
        })
    }

    pub(crate) fn remove_job<'a>(&'a mut self, job: &'a str, version: u32) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let name = format!("{job}.v{version}");
            let place = self.jobs.iter().position(|(declared, _)| *declared == name);
            let place =
                place.unwrap_or_else(|| panic!("the nodes have no version {version} of a job {job:?}"));
            if let Err(error) = JobOperator::new(&self.operator()).delete(job, version).await {
                panic!("{name} cannot be deleted: {error}");
            }
            let (_, removed) = self.jobs.remove(place);
            self.feeds.retain(|declare| !Arc::ptr_eq(declare, &removed));
            self.undefine_groups(name);
            self.deploy().await;
        })
    }
}
