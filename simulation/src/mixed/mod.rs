//! The mixed world, in which features meet faults. `docs/mixed-world.md` describes it.
//!
//! | module | content |
//! |---|---|
//! | `script` | draws the features and the incidents of a seed |
//! | `faults` | the kinds of incidents, one in each file |
//! | `operator` | follows the advice of the nodes, and runs the tools |
//! | `diary`, `jobs` | the library's own workloads. `own_workloads` has the phases of their runs |
//! | `check` | the invariants that only such runs can break |
//! | `scene` | what all of these share |

pub(crate) mod script;
mod faults;
mod operator;
mod diary;
mod jobs;
pub(crate) mod own_workloads;
mod check;
mod scene;

use std::sync::Arc;

use crate::check::Invariant;
use crate::cluster::Cluster;
use crate::cluster::steps::inject_planned_faults;
use crate::plan::Plan;

/// Injects the faults of a plan into the cluster of a user's workload, and plays its script.
pub(crate) async fn inject_faults(plan: &Plan, cluster: &Arc<Cluster>) {
    if plan.script().is_none() {
        return inject_planned_faults(plan, cluster).await;
    }
    let scene = scene::Scene::open(plan, cluster, None);
    scene.play().await;
    scene.judge(Invariant::Liveness, Box::pin(check::archive::check_at_end(&scene)).await.map(drop));
    scene.close();
}
