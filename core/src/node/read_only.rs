//! Stops a node whose file system takes no more writes.
//!
//! A failed write of the log stops a node, too. But an idle node writes nothing. It would stay ready, and an operator would count on it
//! for the quorum while another node restarts.

use std::time::Duration;

use super::mender::Mender;
use crate::error::Stopped;
use crate::ports::runtime;

/// The time between two looks at the file system.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn keep_watching(mender: Mender) {
    while mender.first.instance.stop.get().is_none() {
        runtime::sleep(INTERVAL).await;
        stop_if_read_only(&mender).await;
    }
}

/// Returns whether the file system takes no more writes.
pub(super) async fn stop_if_read_only(mender: &Mender) -> bool {
    let Err(error) = mender.upkeep.on_disk(|medium| medium.check_writable()).await else { return false };
    mender
        .first
        .instance
        .stop
        .set(Stopped::Storage(format!("the file system takes no more writes: {error}")));
    true
}
