//! Injects the steps of a plan, each at its time.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use lovebird_core::ports::runtime::{self, Instant};

use crate::cluster::Cluster;
use crate::cluster::marks::MarkInjector;
use crate::plan::{Fault, Plan};

/// A plan begins this long after the nodes have started. The founder listens for a former cluster until then, so the first faults meet a
/// cluster that is just forming.
pub(crate) const PLAN_DELAY: Duration = Duration::from_millis(750);

/// Injects each fault of a plan at its time, or at its mark. Returns at the end of the plan.
pub(crate) async fn inject_planned_faults(plan: &Plan, cluster: &Arc<Cluster>) {
    let (marks, recovery) = MarkInjector::start(plan, cluster);
    // The recovery is polled first, so that no step meets a node whose crash is only half done.
    select(pin!(recovery), pin!(inject_steps(plan, cluster, &marks))).await;
}

async fn inject_steps(plan: &Plan, cluster: &Cluster, marks: &MarkInjector) {
    let start = Instant::now();
    let length = Duration::from_millis(plan.length_ms);
    for step in &plan.steps {
        sleep_until(start, Duration::from_millis(step.at_ms).min(length)).await;
        cluster.inject(&step.fault);
        match step.fault {
            Fault::OlderCopy { node } => marks.suspend_during(cluster.restore_older_copy(node)).await,
            Fault::RestartedVoters { times } => marks.suspend_during(cluster.restart_voters(times)).await,
            Fault::FounderFails { group, after_ms, loses_disk } => {
                cluster.fail_founder(group, Duration::from_millis(after_ms), loses_disk).await
            }
            _ => {}
        }
    }
    sleep_until(start, length).await;
}

async fn sleep_until(start: Instant, at: Duration) {
    let left = Instant::now().until(start + at);
    if !left.is_zero() {
        runtime::sleep(left).await;
    }
}
