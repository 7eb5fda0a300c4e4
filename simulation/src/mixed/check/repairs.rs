//! Nothing is repaired unless it was damaged or cannot run a record, because a repair would hide a bug.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird_core::format::skip::FailureKind;
use lovebird_core::ports::runtime;
use lovebird_core::sometimes;

use crate::cluster::Cluster;
use crate::mixed::scene::{Broken, INTERVAL, Scene};

/// Unlike a node's report, this mark outlasts a crash right after the repair.
const REPLACED: &str = "a replica replaces its store at its start";

pub(crate) const WATCH_INTERVAL: Duration = INTERVAL.saturating_mul(2);

/// Also copies the events of the nodes into the trace.
pub(crate) async fn watch(scene: &Scene) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let mark =
        sometimes::points().into_iter().find(|point| point.what() == REPLACED).ok_or("a mark is missing")?;
    let mut replaced = mark.reached();
    let mut seen = BTreeSet::new();
    loop {
        let was_intact = cluster.undamaged() == cluster.ids();
        runtime::sleep(WATCH_INTERVAL).await;
        let is_intact = was_intact && cluster.undamaged() == cluster.ids();
        if std::mem::replace(&mut replaced, mark.reached()) < replaced && is_intact {
            return Err("a node cannot use its store, although nothing was damaged".into());
        }
        check_reports(cluster, Some(scene), &mut seen).await?;
    }
}

/// The same for a plan without a script. It ends only at a violation.
pub(crate) async fn watch_without_script(cluster: &Cluster) -> Broken {
    let mut seen = BTreeSet::new();
    loop {
        runtime::sleep(WATCH_INTERVAL).await;
        if let Err(broken) = check_reports(cluster, None, &mut seen).await {
            return broken;
        }
    }
}

/// `seen` has the node and the id of each event that was checked before.
async fn check_reports(
    cluster: &Cluster,
    scene: Option<&Scene>,
    seen: &mut BTreeSet<(u64, u64)>,
) -> Result<(), Broken> {
    let poisons = scene.and_then(|scene| scene.cast.as_deref()).map(|cast| cast.poisons());
    for (id, replica) in cluster.replicas() {
        let Ok(report) = replica.node.endpoint().report(0).await else { continue };
        for event in report.events.iter().filter(|event| seen.insert((id, event.id))) {
            if let Some(scene) = scene {
                scene.checker.note(format_args!("node {id} reports: {}", event.text));
            }
            if !event.text.contains("repaired: ") {
                continue;
            }
            cluster.checker().tally("repairs");
            let record: Option<u64> =
                event.text.split_once("cannot get past record ").and_then(|(_, index)| index.parse().ok());
            let is_poisoned = record.zip(poisons).is_some_and(|(index, it)| it.has_failed(id, index));
            let is_undone =
                event.text.contains("copied the state") && poisons.is_some_and(|it| it.may_be_undone_on(id));
            let had_no_room = record.is_some_and(|index| {
                let wait = format!("waits before record {index}, because {}", FailureKind::Space);
                report.events.iter().any(|earlier| earlier.text.contains(&wait))
            });
            if !cluster.machine(id).is_damaged() && !is_poisoned && !is_undone && !had_no_room {
                return Err(format!("node {id} had no damage, but reports: {}", event.text).into());
            }
        }
    }
    Ok(())
}
