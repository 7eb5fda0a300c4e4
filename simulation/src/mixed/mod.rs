//! The mixed world, in which features meet faults. `docs/mixed-world.md` describes it.
//!
//! | module | content |
//! |---|---|
//! | `script` | draws the features and the incidents of a seed |
//! | `faults` | the kinds of incidents, one in each file |
//! | `operator` | follows the advice of the nodes, and runs the tools |
//! | `diary`, `jobs` | the library's own workloads. `own_workloads` has the phases of their runs |
//! | `check` | the invariants that only such runs can break |
//! | `cast` | what the incidents and the operator need from any workload |
//! | `scene` | what all of these share |

pub(crate) mod script;
pub(crate) mod faults;
mod operator;
mod diary;
mod jobs;
pub(crate) mod own_workloads;
mod check;
pub(crate) mod cast;
pub(crate) mod scene;

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::cluster::steps::inject_planned_faults;
use crate::plan::Plan;

/// Injects the faults of a plan into the cluster of a user's workload, and plays its script.
pub(crate) async fn inject_faults(plan: &Plan, cluster: &Arc<Cluster>) {
    if plan.script().is_none() {
        return inject_planned_faults(plan, cluster).await;
    }
    assert!(!plan.has_all_incidents(), "this plan needs a `check::Workload` that calls `all_incidents`");
    let scene = scene::Scene::open(plan, cluster, None, None);
    scene.play().await;
    scene.check_archive().await;
    scene.close();
}
