//! Reads a node's files slowly, again and again, and repairs the damage that it finds.
//!
//! A running node has its state, its votes and its metadata in memory. So it can repair almost anything, even without the other nodes.
//! After a restart, the same damage would need a majority.

use std::io::{self, Read};
use std::time::Duration;

use super::mender::Mender;
use super::read_only::stop_if_read_only;
use crate::format::entry::EntryId;
use crate::instance::Instance;
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::ports::medium::Scrubbed;
use crate::ports::runtime::{self, Instant};

/// The pace of a round. The scrub then rests for [`REST_FACTOR`] times as long, so it reads about 2 MiB a second on average.
const BYTES_PER_SECOND: f64 = (8 << 20) as f64;
const REST_FACTOR: u32 = 3;

/// Shortest rest between two rounds.
const REST_MIN: Duration = Duration::from_secs(if cfg!(madsim) { 1 } else { 5 });

/// One step reads this many bytes of a snapshot. A small step costs as much as one of [`STEP_BYTES_MIN`].
const STEP_BYTES: u64 = 1 << 20;
const STEP_BYTES_MIN: u64 = 64 << 10;

/// A log that grows faster than the scrub reads has no end. So the other files get their turn after this many steps.
const LOG_STEPS_MAX: u32 = 256;

/// A large store continues in the next round after this many steps, so that it does not hold up the other files.
const STORE_STEPS_MAX: u32 = 256;

/// The scrub of one node.
pub(super) struct Scrub {
    mender: Mender,
    /// Number of failed reads that were dealt with.
    failed_reads: u64,
    /// The time that this round has spent on reading.
    spent: Duration,
    /// The first damage of this round that could not be repaired.
    trouble: Option<String>,
}

impl Scrub {
    /// Runs until the node stops.
    pub(super) async fn run(mender: Mender) {
        let mut scrub = Scrub { mender, failed_reads: 0, spent: Duration::ZERO, trouble: None };
        loop {
            let rest = REST_MIN.max(std::mem::take(&mut scrub.spent) * REST_FACTOR);
            scrub.rest(rest).await;
            if scrub.mender.first.instance.stop.get().is_some() {
                return;
            }
            scrub.check_metadata().await;
            scrub.check_log().await;
            for servers in scrub.mender.replicas() {
                for last in
                    servers.instance.history.past.snapshots.list().into_iter().filter_map(|base| base.last)
                {
                    scrub.check_snapshot(&servers.instance, last).await;
                }
                scrub.check_store(&servers.instance).await;
            }
            // No file opens on a read-only file system, but none is damaged for that.
            if scrub.trouble.is_some() && stop_if_read_only(&scrub.mender).await {
                return;
            }
            match scrub.trouble.take() {
                Some(text) => scrub.mender.telemetry().raise(Trouble::Damaged, "scrub", text, Duration::MAX),
                None => scrub.mender.telemetry().end_alarm("scrub"),
            }
        }
    }

    /// Waits. But a follower that needs a damaged entry cannot wait for the next round.
    async fn rest(&mut self, time: Duration) {
        let (end, signal) = (Instant::now() + time, self.mender.upkeep.failed_reads.clone());
        while Instant::now() < end
            && runtime::timeout(Instant::now().until(end), signal.after(self.failed_reads)).await.is_ok()
        {
            self.mend_log("an entry of the log cannot be read").await;
            self.failed_reads = signal.count();
        }
    }

    async fn pay_for(&mut self, bytes: u64) {
        self.mender.telemetry().labels.counter(metrics::SCRUBBED_BYTES).increment(bytes);
        let time = Duration::from_secs_f64(bytes.max(STEP_BYTES_MIN) as f64 / BYTES_PER_SECOND);
        self.spent += time;
        self.rest(time).await;
    }

    fn fail(&mut self, damage: &str, reason: impl std::fmt::Display) {
        self.trouble.get_or_insert(format!(
            "{damage}. It is not repaired yet: {reason}. Keep this node running, because it tries again"
        ));
    }

    async fn check_metadata(&mut self) {
        let identity = self.mender.upkeep.on_disk(|medium| medium.mend_identity()).await;
        for (name, result) in [
            ("identity", identity),
            ("metadata", self.mender.first.receiving.provenance.metadata.mend().await),
        ] {
            let damage = format!("the file `{name}` is damaged");
            match result {
                Ok(false) => {}
                Ok(true) => self.mender.telemetry().repaired(&format!("{damage}; wrote it again")),
                Err(error) => self.fail(&damage, error),
            }
        }
    }

    async fn check_log(&mut self) {
        for _ in 0..LOG_STEPS_MAX {
            match self.mender.upkeep.on_disk(|medium| medium.scrub_log()).await {
                Scrubbed::Sound(bytes) => self.pay_for(bytes).await,
                Scrubbed::Damaged(damage) => self.mend_log(&damage).await,
                Scrubbed::End => break,
            }
        }
        // A replica that has mended entries at its start leaves this step to the scrub.
        self.mender.upkeep.on_disk(|medium| medium.leave_damaged_segments()).await;
    }

    async fn mend_log(&mut self, damage: &str) {
        if let Err(reason) = self.mender.mend_log(damage).await {
            self.fail(damage, reason);
        }
    }

    async fn check_store(&mut self, instance: &Instance) {
        let Some(store) = instance.replica.store() else { return };
        for _ in 0..STORE_STEPS_MAX {
            let store = store.clone();
            match runtime::blocking(move || store.scrub()).await {
                Ok(Some(bytes)) => self.pay_for(bytes).await,
                Ok(None) => return,
                // The store has told its healer.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return,
                Err(error) => {
                    return self
                        .fail(&format!("the store of group {} cannot be read", instance.group), error);
                }
            }
        }
    }

    async fn check_snapshot(&mut self, instance: &Instance, last: EntryId) {
        let store = instance.history.past.snapshots.clone();
        let is_used =
            || instance.stop.get().is_none() && store.list().iter().any(|base| base.last == Some(last));
        let Some(damage) = self.read_snapshot(instance, last).await.err().filter(|_| is_used()) else {
            return;
        };
        let damage = damage
            .to_string()
            .replace(&format!("; the log before it may be gone. {}", crate::ports::medium::ADVICE), "");
        // The new snapshot comes first, so that the store is never empty. In an idle group, it takes the place of the damaged file.
        if let Err(error) = instance.snapshots.renew().await {
            return self.fail(&damage, error);
        }
        let is_still_there = is_used() && self.read_snapshot(instance, last).await.is_err();
        if is_still_there && store.list().last().is_some_and(|newest| newest.last == Some(last)) {
            return self.fail(&damage, "the new file cannot be read either");
        }
        if is_still_there && let Err(error) = runtime::blocking(move || store.set_aside(last)).await {
            return self.fail(&damage, error);
        }
        crate::sometimes!("the scrub replaces a damaged snapshot");
        instance.replica.telemetry().repaired(&format!("{damage}; took a new snapshot"));
    }

    async fn read_snapshot(&mut self, instance: &Instance, last: EntryId) -> io::Result<()> {
        let store = instance.history.past.snapshots.clone();
        let mut content = runtime::blocking(move || store.open_from_disk(last)?.open()).await?;
        loop {
            let read;
            (read, content) = runtime::blocking(move || {
                io::copy(&mut content.by_ref().take(STEP_BYTES), &mut io::sink()).map(|read| (read, content))
            })
            .await?;
            self.pay_for(read).await;
            if read < STEP_BYTES {
                return Ok(());
            }
        }
    }
}
