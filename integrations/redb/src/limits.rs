//! Holds a call to its [`Allowance`].
//!
//! The limits are checked when a call opens a table, when it returns, and before each page that it writes to the
//! [files](crate::files). The pages that stay in the [cache](crate::cache) count when it returns. Memory needs no check, because redb
//! has only that cache.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lovebird_core::ports::runtime::Instant;
use lovebird_core::service::allowance::{Allowance, DiskUse};
use lovebird_core::service::context::Context;

/// The limits of the current call. The default has none.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// With the beginning of the call.
    allowance: Option<(Arc<Allowance>, Instant)>,
    /// The room on the disk that the call has taken.
    taken_bytes: AtomicU64,
    /// The service may ignore the error, and the allowance may change.
    excess: OnceLock<String>,
}

impl Limits {
    pub(crate) fn of(context: &Context) -> Limits {
        let allowance = context.allowance().map(|allowance| (allowance.clone(), Instant::now()));
        Limits { allowance, ..Limits::default() }
    }

    /// The call's allowance, and the time since its beginning. `None` if it has no limits.
    pub(crate) fn allowance_and_time(&self) -> Option<(&Allowance, Duration)> {
        self.allowance.as_ref().map(|(allowance, began)| (&**allowance, began.until(Instant::now())))
    }

    /// Fails if the call must end.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.take(0)
    }

    /// Like [`Limits::check`], before a write that takes `new_bytes` more of the disk.
    pub(crate) fn take(&self, new_bytes: u64) -> io::Result<()> {
        let Some((allowance, _)) = &self.allowance else { return Ok(()) };
        let shared_bytes = allowance.take_disk(new_bytes, DiskUse::Now);
        let taken_bytes = self.taken_bytes.fetch_add(new_bytes, Ordering::Relaxed) + new_bytes;
        if shared_bytes == 0 || taken_bytes > allowance.disk_bytes() {
            let mib = allowance.disk_bytes() >> 20;
            self.excess.get_or_init(|| {
                format!(
                    "the call needs too much room on the disk: the limit is {mib} MiB, less what others take meanwhile"
                )
            });
        } else if allowance.is_interrupted() {
            self.excess.get_or_init(|| "the call has taken too long, and was interrupted".to_owned());
        }
        self.excess.get().map_or(Ok(()), |text| Err(Allowance::exceeded(text)))
    }
}
