//! The mixed world, in which features meet faults. The crate's README describes it.
//!
//! It knows a workload only as a [`Cast`](cast::Cast). Each module uses only those below it.
//!
//! | module | content |
//! |---|---|
//! | `play` | plays a script |
//! | `script` | draws the features and the incidents of a seed |
//! | `faults` | the kinds of incidents, one in each file |
//! | `operator` | follows the advice of the nodes, and runs the tools |
//! | `load` | offers calls at a fixed rate |
//! | `check` | the invariants that only such runs can break |
//! | `scene` | what all of these share |
//! | `archive`, `tools` | the archive with its archivers, and the folders of backups |
//! | `cast`, `poisons`, `instants` | what the incidents and the operator need from any workload |
//! | `waiting` | pauses and time limits |

mod play;
pub(crate) mod script;
pub(crate) mod faults;
mod operator;
mod load;
pub(crate) mod check;
pub(crate) mod scene;
mod archive;
pub(crate) mod tools;
pub(crate) mod cast;
pub(crate) mod poisons;
pub(crate) mod instants;
mod waiting;

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::select;

use crate::check::Invariant;
use crate::cluster::Cluster;
use crate::cluster::steps::inject_planned_faults;
use crate::plan::Plan;

/// Injects the faults of a plan into the cluster of a user's workload, and plays its script.
pub(crate) async fn inject_faults(plan: &Plan, cluster: &Arc<Cluster>) {
    if plan.script.is_none() {
        let watch = async {
            let broken = check::repairs::watch_without_script(cluster).await;
            cluster.checker().violation(Invariant::NoUnexpectedStop, broken.to_string());
            std::future::pending::<()>().await;
        };
        select(pin!(inject_planned_faults(plan, cluster)), pin!(watch)).await;
        return;
    }
    assert!(!plan.has_all_incidents(), "this plan needs a `check::Workload` that calls `all_incidents`");
    let scene = scene::Scene::open(plan, cluster, None);
    scene.play().await;
    scene.check_archive().await;
    scene.close();
}
