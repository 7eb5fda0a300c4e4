//! One or all voters restart with a build that changes what old records do, without a new version. Later they go back.
//!
//! The build changes only records that the node's receipt covers, so the node must notice each change. The recording ignores what such a
//! replica computes. So the usual checks fail if it shows its state: in a reply, an answer, an event or a snapshot.

use std::time::Duration;

use futures_util::future::join_all;
use lovebird::Read;
use lovebird_core::ports::runtime;
use lovebird_core::sometimes;

use super::{Kind, VISITOR, poison, some_of};
use crate::cluster::Cluster;
use crate::lock;
use crate::mixed::scene::{Broken, INTERVAL, Scene};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "changed build",
    weight: 4,
    fits: |plan| plan.has_diaries() && !plan.has(Feature::OnDisk),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// Each snapshot outdates the receipt. The incident waits for so many looks until a node has saved the next one.
const RECEIPT_LOOKS: u32 = 20;

const READ_TIMEOUT: Duration = Duration::from_secs(1);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let cast = scene.cast();
    let Some((_claim, voters)) = scene.claim(Cluster::intact_voters).await else { return Ok(()) };
    let groups = cast.groups();
    // A reshape may have moved the diaries to disk.
    if may_undo_records(scene) || groups.iter().any(|group| cast.is_on_disk(*group)) {
        return Ok(());
    }
    let mut nodes = if rng.coin_flip() { some_of(&voters, 1, &mut rng) } else { voters };
    for _ in (0..RECEIPT_LOOKS).take_while(|_| cluster.covered_records(nodes[0], &groups).is_empty()) {
        runtime::sleep(INTERVAL).await;
    }
    nodes.retain(|node| cluster.replica(*node).is_some());

    // Deploy the build. Nothing waits between the look at a disk and the kill, so the node finds what was seen.
    let build_id = rng.between(2, u64::MAX);
    scene.begin(&KIND, &nodes, format_args!("its id is {build_id}"));
    let mut changed = Vec::new();
    for &node in &nodes {
        let records = cluster.covered_records(node, &groups);
        let run = cluster.restart_with_build(node, build_id);
        for (group, index) in records {
            cast.change_record(node, run, group, index);
            scene.checker.on_changed_history(group);
            changed.push((node, group));
        }
    }

    // Ask each changed replica for its own state, from its first moment on. The verdict judges the answers.
    for _ in 0..rng.between(3, 6) {
        let reads = changed.iter().map(|&(node, group)| async move {
            let reader = cast.visitor(VISITOR, Some(&[node]));
            drop(reader.read(group, Read::Stale, READ_TIMEOUT).await);
        });
        join_all(reads).await;
        runtime::sleep(INTERVAL).await;
    }

    // Go back.
    for &node in &nodes {
        if scene.troubles(node).iter().any(|text| text.contains("--accept-changed-history")) {
            sometimes!("a node stays up, and says that its build changes history");
            scene.checker.record("builds that do not serve", format_args!("node {node}"));
        }
        cluster.keep_down(node);
        cluster.let_start(node);
    }
    Ok(())
}

/// A skip at a risk changes history, too. A start with any other build would then rightly park the replica, also that of the way back.
fn may_undo_records(scene: &Scene) -> bool {
    let mut incidents = scene.plan.script.iter().flat_map(|script| &script.incidents);
    incidents.any(|incident| incident.kind == poison::KIND.name)
        || !lock(&scene.cast().poisons().risked).is_empty()
}
