//! Checks that a cluster serves again once its faults have ended.

use std::time::Duration;

use lovebird::Read;
use lovebird_core::ports::runtime;

use crate::mixed::cast::{Errand, Sent};
use crate::mixed::scene::{Broken, Scene, until};

/// The network address of the client that makes these checks.
pub(crate) const PROBE: u64 = 100;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the cluster is whole, and each group has taken a new command.
pub(crate) async fn check_serving(scene: &Scene) -> Result<(), Broken> {
    until(async || {
        scene.whole_members()?;
        let probe = scene.cast().visitor(PROBE, None);
        for group in scene.cast().groups() {
            let sent = runtime::timeout(TIMEOUT, probe.send(group, Errand::Any)).await;
            match sent.map_err(|_| format!("group {group} does not serve"))? {
                Sent::Acknowledged => {}
                Sent::Skipped => return Err(format!("group {group} skips a command").into()),
                Sent::Failed(error) => return Err(error.into()),
            }
        }
        Ok(())
    })
    .await
}

/// Waits until the leaders are in the preferred zone, if the plan has one. All nodes must have restarted since the faults.
pub(crate) async fn check_leader_zone(scene: &Scene) -> Result<(), Broken> {
    until(async || {
        let settled = scene.cluster.leaders_in_zone();
        settled.map_err(|(group, lack)| Broken::from(format!("group {group}: {lack}")))
    })
    .await
}

/// Like [`check_serving`], and each replica must then answer a linearizable read. The clients may go on.
pub(crate) async fn check_recovery(scene: &Scene) -> Result<(), Broken> {
    check_serving(scene).await?;
    until(async || {
        for group in scene.cast().groups() {
            for member in scene.cluster.leader_of(group).ok_or("no node leads")?.members {
                let node = member.id;
                let probe = scene.cast().visitor(PROBE, Some(&[node]));
                let read = probe.read(group, Read::Linearizable, TIMEOUT).await;
                read.map_err(|error| format!("node {node} does not read group {group}: {error}"))?;
            }
        }
        scene.checker.tally("recoveries");
        Ok(())
    })
    .await
}
