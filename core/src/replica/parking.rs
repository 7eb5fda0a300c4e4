//! Parks a replica that finds out by itself that it has diverged. A parked replica is [suspended](super::stop), and also takes no
//! snapshot. So another build can still start from the same files.
//!
//! A *misfit* is a record that the leader's state and build allow, but not this replica's: a wake without a due timer, or a command that
//! cannot be decoded. The replica waits before it, until a [repair](crate::instance) gives it a later state. The gate knows nothing of
//! that, so no member takes the record for a failed one.
//!
//! A new build may also contradict the replies of the last run:
//!
//! 1. A start with another build parks the replica before it applies anything, because nobody knows yet what the replay will give.
//! 2. The replay passes the last record of the receipt. Usually, that happens before the node answers its first call.
//! 3. If the [check](super::receipt_check) finds no contradiction, the replica serves. Otherwise it stays parked, and says why.
//!
//! A store would keep the results of such a replay. So a state on disk is checked in a [dry run](super::dry_run) instead. After a
//! contradiction, the replica waits before the first entry that would change its store, as before a misfit.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::receipt_check::ReceiptCheck;
use super::{AppliedState, Replica, halt, lock};
use crate::error::Stopped;
use crate::format::entry::{Entry, EntryKind};
use crate::format::versions::VersionEntry;
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::ports::medium::Receipt;
use crate::service::machine::Machine;
use crate::service::on_disk::notes::Head;

const HISTORY_ALARM: &str = "history";
const MISFIT_ALARM: &str = "misfit";

impl AppliedState {
    /// Called by the job that has met a misfit.
    #[cold]
    pub(super) fn note_misfit(&self, reason: Stopped) {
        // In a simulated run, a misfit is a finding. A stop reports it at once, and with its cause.
        if cfg!(madsim) {
            halt(reason);
        }
        *lock(&self.misfit) = Some(reason);
    }

    /// The last record of the receipt that a dry run has contradicted.
    pub(super) fn last_contradicted(&self) -> Option<u64> {
        Some(self.last_contradicted.load(Ordering::SeqCst)).filter(|last| *last > 0)
    }

    /// Whether the replica must wait before this entry, so that the former build finds its store unchanged.
    #[inline]
    pub(super) fn holds_back(&self, entry: &Entry, machine: &dyn Machine) -> bool {
        self.last_contradicted().is_some()
            && machine.store().is_some_and(|store| changes(entry, store.head()))
    }
}

/// Whether this entry would call the service of a store with this head.
fn changes(entry: &Entry, head: Head) -> bool {
    let header = &entry.header;
    if header.kind == EntryKind::Version {
        return VersionEntry::decode(&entry.body).is_ok_and(|next| next.versions.service > head.version);
    }
    header.first_index > 0 && header.first_index + u64::from(header.record_count) > head.last.index + 1
}

impl Replica {
    /// Called before the replica applies its log again.
    pub(crate) async fn expect(&self, check: ReceiptCheck) -> io::Result<()> {
        let Some(digests) = self.digests() else { return Ok(()) };
        let check = match (check, self.store()) {
            (ReceiptCheck::Binding(receipt), Some(store)) => self.check_in_dry_run(store, receipt).await?,
            _ => check,
        };
        digests.set_check(check);
        match check {
            ReceiptCheck::Binding(_) => {
                self.is_unconfirmed.store(true, Ordering::SeqCst);
                self.stop.park_for_receipt(Some(Stopped::Unconfirmed));
            }
            ReceiptCheck::Contradicted(receipt) => {
                self.applying.last_contradicted.store(receipt.last, Ordering::SeqCst);
                self.park_for_changed_history(receipt);
            }
            _ => {}
        }
        Ok(())
    }

    /// Called after the state has changed, and before a snapshot can capture it.
    pub(super) fn follow_receipt_check(&self) {
        let Some(digests) = self.digests().filter(|_| self.is_unconfirmed.load(Ordering::SeqCst)) else {
            return;
        };
        match digests.check() {
            ReceiptCheck::Binding(_) => {}
            ReceiptCheck::Contradicted(receipt) => self.park_for_changed_history(receipt),
            _ => self.release_from_receipt(),
        }
    }

    fn release_from_receipt(&self) {
        self.is_unconfirmed.store(false, Ordering::SeqCst);
        if self.stop.parking().is_some() {
            self.telemetry().end_alarm(HISTORY_ALARM);
            self.stop.park_for_receipt(None);
            self.check_next_wake();
        }
    }

    fn park_for_changed_history(&self, Receipt { after, last, origin, .. }: Receipt) {
        let telemetry = self.telemetry();
        let former_build = origin.map_or(0, |origin| origin.build);
        let reason = Stopped::ChangedHistory { first: after + 1, last, former_build };
        self.is_unconfirmed.store(false, Ordering::SeqCst);
        telemetry.labels.counter(metrics::AUDIT_MISMATCHES).increment(1);
        telemetry.raise(Trouble::Diverged, HISTORY_ALARM, reason.to_string(), Duration::MAX);
        self.stop.park_for_receipt(Some(reason));
    }

    /// Parks the replica if its last job has met a misfit, and returns whether it has.
    pub(super) fn park_at_misfit(&self) -> bool {
        let Some(reason) = lock(&self.applying.misfit).take() else { return false };
        let repair = self.repair_command();
        // The decoder's message may contain user data. So only the node's own log gets it.
        let text = match &reason {
            Stopped::Undecodable { index, cause } => {
                crate::throttled!(error, index, cause, "a committed command cannot be decoded");
                format!(
                    "this build cannot decode record {index}, so this replica does not serve. Start a build that has the type of this \
                     command: go back if this build has changed it, or upgrade if the others are newer. Or pass over the record with the \
                     state of the others: `{repair}`"
                )
            }
            _ => format!(
                "{reason}. This replica does not serve. Correct the program, and give the replica the state of the others: `{repair}`"
            ),
        };
        self.telemetry().raise(Trouble::Diverged, MISFIT_ALARM, text, Duration::MAX);
        self.stop.park_for_misfit(Some(reason));
        true
    }

    /// The log index of a record that the replica cannot pass with its own state: a misfit, or the last one that its store's dry run has
    /// contradicted.
    pub(crate) fn misfit_ahead(&self) -> Option<u64> {
        let Some(misfit) = self.stop.misfit() else { return self.applying.last_contradicted() };
        match misfit {
            Stopped::TimersDiffer { index } | Stopped::Undecodable { index, .. }
                if index > self.reached() =>
            {
                Some(index)
            }
            _ => None,
        }
    }

    /// Called when the state of another replica has replaced this one's.
    pub(super) fn release(&self) {
        self.release_from_receipt();
        if self.applying.last_contradicted.swap(0, Ordering::SeqCst) > 0 {
            self.gate().changes.raise();
        }
        if self.stop.misfit().is_some() {
            self.telemetry().end_alarm(MISFIT_ALARM);
            self.stop.park_for_misfit(None);
            self.gate().changes.raise();
        }
    }

    fn repair_command(&self) -> String {
        format!("lovebird repair {}{}", self.telemetry().node, self.telemetry().group_option())
    }
}
