//! How incidents, the operator and the checks wait.

use std::time::Duration;

use lovebird_core::ports::runtime::{self, Instant};

use crate::check::Broken;
use crate::plan::Rng;

/// Pause between two looks at the nodes.
pub(crate) const INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for a recovery. It allows for several starts that wait for the other nodes in vain. It also allows for a
/// transfer that a partition has stalled, which a repair gives up only after 90 s.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(200);

pub(crate) async fn pause(rng: &mut Rng, below_ms: u64) {
    runtime::sleep(Duration::from_millis(rng.between(1, below_ms))).await;
}

/// Repeats `attempt` until it succeeds, or until the cluster should have recovered.
pub(crate) async fn until<T>(attempt: impl AsyncFn() -> Result<T, Broken>) -> Result<T, Broken> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => runtime::sleep(INTERVAL).await,
            result => return result.map_err(|lack| format!("after {RECOVERY_TIMEOUT:?}, {lack}").into()),
        }
    }
}
