//! Checks the [receipt](super::receipt_check) of another build for a state on disk, before the store keeps any result of this build.
//!
//! A store repeats its stored outputs for the records that it has, so no build can change those. But a crash takes its last commits, and the
//! service then applies these records again:
//!
//! 1. Before consensus starts, a scratch replica replays the log up to the end of the receipt. The last run has applied these records, so
//!    they are committed.
//! 2. All that the store lacks goes into one transaction, with the migrations in between. A database writes a large transaction to its
//!    files without committing it.
//! 3. The transaction is rolled back. Only if its outputs have confirmed the receipt does the real replay follow, with its usual commits.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use super::digests::Digests;
use super::receipt_check::ReceiptCheck;
use super::{AppliedState, JobSize, Replica, lock};
use crate::error::Stopped;
use crate::ports::medium::Receipt;
use crate::service::Erased;
use crate::service::on_disk::live::{LiveStore, Setting};

impl Replica {
    /// Returns the check for the real replay. The receipt must begin at the newest snapshot.
    pub(super) async fn check_in_dry_run(
        &self,
        store: &Arc<LiveStore>,
        receipt: Receipt,
    ) -> io::Result<ReceiptCheck> {
        if !store.is_open() || store.head().last.index >= receipt.last {
            return Ok(ReceiptCheck::Pending(receipt));
        }
        let store = store.clone();
        let job = self.run(JobSize::Large, move |_, applying| applying.confirms_in_dry_run(&store, receipt));
        let is_confirmed = job.await.map_err(io::Error::other)??;
        match self.stop.get() {
            // A store that has failed says nothing about the build.
            Some(reason) => Err(io::Error::other(reason)),
            None if is_confirmed => Ok(ReceiptCheck::Pending(receipt)),
            None => Ok(ReceiptCheck::Contradicted(receipt)),
        }
    }
}

impl AppliedState {
    fn confirms_in_dry_run(&self, store: &Arc<LiveStore>, receipt: Receipt) -> io::Result<bool> {
        let Setting { log, snapshots, .. } = store.setting();
        let snapshot = snapshots.latest()?;
        let last_entry = log
            .find(receipt.last)
            .ok_or_else(|| io::Error::other(format!("the log lacks record {}", receipt.last)))?;

        let digests = Arc::new(Digests::new(None));
        digests.set_check(ReceiptCheck::Binding(receipt));
        let scratch = AppliedState {
            digests: Some(digests.clone()),
            gate: Arc::new(self.gate.for_replay()),
            ..AppliedState::new(self.origin, self.telemetry.clone(), self.supported)
        };
        let Erased(mut machine) = store.dry_run(self.supported.service);
        let replay = || scratch.catch_up(machine.as_mut(), snapshot.as_deref(), &**log, last_entry + 1);
        let outcome = catch_unwind(AssertUnwindSafe(replay));
        // This rolls the transaction back. redb would not do that during a panic.
        drop(machine);

        // The former build has applied each of these records. So one that fails now, or does not fit, is a contradiction, too.
        let failure = match outcome {
            Ok(replayed) => replayed.map(|()| lock(&scratch.misfit).take())?,
            Err(panic) => match panic.downcast_ref::<Stopped>().cloned() {
                None | Some(Stopped::Outdated(_)) => resume_unwind(panic),
                failure => failure,
            },
        };
        if let Some(reason) = failure {
            crate::throttled!(error, %reason, "this build cannot repeat a record of the former build");
        }
        Ok(matches!(digests.check(), ReceiptCheck::Done | ReceiptCheck::Reordered(_)))
    }
}
