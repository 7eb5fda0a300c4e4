//! Holds a call to its [`Allowance`].
//!
//! The limits are checked when a call opens a table, when it returns, and before each page that it writes to the
//! [files](crate::files). Memory needs no check, because redb has only its cache.

use std::io;
use std::sync::{Arc, OnceLock};

use lovebird_core::service::allowance::{Allowance, DiskUse};
use lovebird_core::service::context::Context;

/// The limits of the current call. The default has none.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    allowance: Option<Arc<Allowance>>,
    /// How far the database file was written when the call began.
    first_bytes: u64,
    /// The service may ignore the error, and the allowance may change.
    excess: OnceLock<String>,
}

impl Limits {
    pub(crate) fn of(context: &Context, written_bytes: u64) -> Limits {
        Limits {
            allowance: context.allowance().cloned(),
            first_bytes: written_bytes,
            excess: OnceLock::new(),
        }
    }

    /// Fails if the call must end. `written_bytes` is how far the database file is written now.
    pub(crate) fn check(&self, written_bytes: u64) -> io::Result<()> {
        self.take(0, written_bytes)
    }

    /// Like [`Limits::check`], before a write that may take `new_bytes` more of the disk.
    pub(crate) fn take(&self, new_bytes: u64, written_bytes: u64) -> io::Result<()> {
        let Some(allowance) = &self.allowance else { return Ok(()) };
        let shared_bytes = allowance.take_disk(new_bytes, DiskUse::Now);
        if shared_bytes == 0 || written_bytes.saturating_sub(self.first_bytes) > allowance.disk_bytes() {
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
