//! Notices when log time has advanced by more than the leader has seen pass on its monotonic clock. Keys and sessions must not
//! [age](crate::session) by that.
//!
//! The leader does not ask why. The wall clocks may have jumped, or they may have been wrong when all nodes started, or this node may only
//! have started after the last entry. In the last case, keys last longer than they must, which does no harm.

use std::time::Duration;

use super::leader::{Ended, Leader};
use crate::ports::runtime::Instant;

/// Log time may be this far ahead before an entry says so. A new leader's log time is always a little ahead of what it has seen.
const TOLERANCE: Duration = Duration::from_secs(1);

impl Leader<'_> {
    /// Returns the log time for the next entry. If that has jumped, first writes an entry that says so.
    pub(super) async fn next_time(&mut self) -> Result<u64, Ended> {
        let now = self.now()?;
        let at = Instant::now();
        let (time, since) = self.seen;
        let seen = time.saturating_add(since.until(at).as_nanos() as u64);
        let has_jumped = |seen: u64| now > seen.saturating_add(TOLERANCE.as_nanos() as u64);
        if has_jumped(seen) {
            self.seen = (now, at);
            // A test lets time pass, as if it had waited.
            let seen = seen.max(self.proposer.consensus.clock().skipped_time());
            if has_jumped(seen)
                && let Some(plan) = self.working_mut()?.jump(seen, now)
            {
                self.submit(plan).await?;
            }
        }
        Ok(now)
    }
}
