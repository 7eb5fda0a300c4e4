//! Writes a replica's [receipt](super::receipt_check) after each job, before the callers get their replies.
//!
//! The write is not synced, so it outlasts the process but not the machine. For a power loss, the node also saves the receipts durably,
//! about once a second.

use std::sync::{Arc, Mutex};

use super::stop::Stop;
use super::{AppliedState, Replica, lock};
use crate::format::identity::GroupId;
use crate::ports::medium::Medium;

pub(super) struct ReceiptWriter {
    medium: Arc<dyn Medium>,
    group: GroupId,
    incarnation: u64,
    build: u64,
    stop: Arc<Stop>,
    /// The log index of the newest snapshot. The lock also covers each write, so that no receipt replaces a later one.
    after: Mutex<u64>,
}

impl Replica {
    /// Called before the replica's first job.
    pub(crate) fn note_receipts_in(&self, medium: Arc<dyn Medium>, incarnation: u64, build: u64) {
        self.applying.receipt_writer.get_or_init(|| ReceiptWriter {
            medium,
            group: self.group,
            incarnation,
            build,
            stop: self.stop.clone(),
            after: Mutex::new(0),
        });
    }

    /// Called when a snapshot is durable. The next start replays only the records after it, so it has no use for a longer receipt.
    pub(super) fn begin_receipt_after(&self, snapshot_index: u64) {
        if self.applying.receipt_writer.get().is_none() {
            return;
        }
        let applying = self.applying.clone();
        self.submit(move || {
            if let Some(writer) = applying.receipt_writer.get() {
                let mut after = lock(&writer.after);
                *after = snapshot_index.max(*after);
            }
            applying.note_receipt();
        });
    }
}

impl AppliedState {
    pub(super) fn note_receipt(&self) {
        let Some((writer, digests)) = self.receipt_writer.get().zip(self.digests.as_ref()) else { return };
        if writer.stop.is_overruled() {
            return;
        }
        let after = lock(&writer.after);
        // The saved receipt still covers all but the last second, so a full disk is no reason to stop.
        if let Some(receipt) = digests.receipt(writer.incarnation, writer.build, *after)
            && let Err(error) = writer.medium.note_receipt(writer.group, receipt)
        {
            tracing::debug!(%error, "cannot write the latest receipt");
        }
    }
}
