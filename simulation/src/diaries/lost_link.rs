//! After a rescue, the shards have no common instant, so a link may be lost. The operator resets it, as its message says.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_feeds::{FeedOperator, Start};

use super::{Diaries, LINK};
use crate::mixed::scene::{Broken, Scene};
use crate::plan::FIRST_NAMED_GROUP;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Each lane gets one reset in a life that stems from a rescue. Any other loss stays, and fails the run.
pub(crate) async fn reset_lost_link(scene: &Scene, diaries: &Diaries) -> Result<(), Broken> {
    let mut done = BTreeSet::new();
    loop {
        runtime::sleep(TIMEOUT).await;
        if !diaries.lives().present().is_rescued {
            continue;
        }
        let operator = scene.operator().with_timeout(TIMEOUT);
        let feeds = FeedOperator::new(&operator);
        let Ok(statuses) = feeds.glance().await else { continue };
        let lanes = statuses.iter().filter(|feed| feed.name == LINK).flat_map(|feed| &feed.groups);
        let life = diaries.lives().number();
        for lane in lanes.filter(|lane| lane.is_lost && done.insert((life, lane.group))) {
            // A reset with an unknown outcome may take effect at any time, so it is repeated.
            while feeds.reset(LINK, Some(lane.group), Start::Now).await.is_err() {
                runtime::sleep(TIMEOUT).await;
            }
            scene.checker.record("resets of links", lane.group);
            diaries.lives().present_mut().give_up_events(FIRST_NAMED_GROUP + lane.group);
        }
    }
}
