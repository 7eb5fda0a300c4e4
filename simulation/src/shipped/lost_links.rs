//! Resets the links that a rescue has stopped. After a rescue that has lost records, the shards' logs end at different instants, so a link
//! may have the state `lost`. The operator then resets it, as the link's error message advises.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_feeds::{FeedOperator, Start};

use super::lives::Lives;
use super::programs::lanes;
use crate::mixed::scene::{Broken, Scene};

const TIMEOUT: Duration = Duration::from_secs(3);

/// Resets a lost link at most once for each source shard in each cluster that stems from a rescue. Any other loss stays, and fails the run.
pub(super) async fn reset(scene: &Scene, lives: Arc<Lives>) -> Result<(), Broken> {
    let mut links = lanes(&lives.first().definition.current);
    links.retain(|lane| lane.target().is_some());
    let mut done = BTreeSet::new();
    while !links.is_empty() {
        runtime::sleep(TIMEOUT).await;
        if !lives.present().may_have_lost_link() {
            continue;
        }
        let operator = scene.operator().with_timeout(TIMEOUT);
        let feeds = FeedOperator::new(&operator);
        let Ok(statuses) = feeds.glance().await else { continue };
        for link in &links {
            let (name, (source, number)) = (link.name(), link.source());
            let mut groups = statuses.iter().filter(|feed| feed.name == name).flat_map(|feed| &feed.groups);
            if !groups.any(|it| it.group == number && it.is_lost)
                || !done.insert((lives.present().life, name, number))
            {
                continue;
            }
            // A reset with an unknown outcome may take effect at any time, so it is repeated.
            while feeds.reset(name, Some(number), Start::Now).await.is_err() {
                runtime::sleep(TIMEOUT).await;
            }
            scene.checker.record("resets of links", number);
            let present = lives.present();
            let mut history = present.groups[present.position(source, number)].history();
            history.given_up = history.last_index().max(1);
        }
    }
    Ok(())
}
