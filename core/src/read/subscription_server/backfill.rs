//! Lets the subscribers that resume on a node share one replay.
//!
//! After a failover, many subscribers come to a replica that has kept no outputs, each a few records behind. The first of them replays
//! the end of the log into the replica's [tap](crate::replica::tap). The others wait for it, and then read from there.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Source;
use crate::history::{ReplayError, WAIT_MAX, jobs};
use crate::ports::budget::Account;
use crate::ports::past::Past;
use crate::ports::runtime;
use crate::replica::tap::{BATCH_BYTES, Batch, OpenTap};

/// A backfill goes back by this many records. The simulator has short logs.
const RECORDS_MAX: u64 = if cfg!(madsim) { 12 } else { 4096 };

impl Source {
    /// If the record `wanted` lies shortly before the outputs of the tap, tries to bring it into the tap.
    pub(super) async fn backfill(
        &self,
        tap: &OpenTap,
        account: &Account,
        wanted: u64,
    ) -> Result<(), ReplayError> {
        if self.first_to_fill(tap, wanted).is_none() {
            return Ok(());
        }

        // If the subscriber that replays leaves, the next one takes its place.
        let backfill = tap.backfill();
        let mut is_useless =
            runtime::timeout(WAIT_MAX, backfill.lock()).await.map_err(|_| ReplayError::Busy)?;
        let Some(first) = self.first_to_fill(tap, wanted).filter(|_| !*is_useless) else { return Ok(()) };

        let filled =
            self.replay_up_to(tap, account, first).await.map(|batches| tap.prepend(&backfill, batches));
        crate::sometimes!(filled.is_ok(), "a replay fills the cache of outputs for all subscribers");
        let may_pass = matches!(filled, Err(ReplayError::Busy | ReplayError::Interrupted));
        *is_useless = !may_pass && tap.first() != Some(first);
        filled
    }

    /// The record with which a backfill for `wanted` begins, if there can be one. It starts from the same snapshot as a replay for that
    /// record alone.
    fn first_to_fill(&self, tap: &OpenTap, wanted: u64) -> Option<u64> {
        let last = self.last_before(tap);
        let base = self.history.past.bases().into_iter().rfind(|base| base.index < wanted)?;
        let first = last.saturating_sub(RECORDS_MAX).max(base.index).max(self.history.first()) + 1;
        ((first..=last).contains(&wanted) && tap.spare_bytes() > 0).then_some(first)
    }

    /// Computes the outputs from `next` up to those of the tap. If they do not all fit, keeps the newest, which most subscribers need.
    async fn replay_up_to(
        &self,
        tap: &OpenTap,
        account: &Account,
        mut next: u64,
    ) -> Result<VecDeque<Batch>, ReplayError> {
        let mut seat = self.history.replay_outputs(account, next - 1).await?;
        let mut batches = VecDeque::<Batch>::new();
        let mut bytes = 0;
        loop {
            let last = self.last_before(tap);
            if next > last || tap.spare_bytes() == 0 {
                return Ok(batches);
            }
            let first = next;
            let batch;
            ((batch, next), seat) = seat.run(jobs::outputs(first, last, BATCH_BYTES), |_| {}).await?;
            bytes += batch.len();
            // The copy has no spare capacity, which the tap would not count.
            batches.push_back((first..=next - 1, Bytes::copy_from_slice(&batch)));
            while bytes > tap.spare_bytes() && batches.len() > 1 {
                bytes -= batches.pop_front().map_or(0, |(_, oldest)| oldest.len());
            }
        }
    }

    /// The last applied record before the outputs of the tap.
    fn last_before(&self, tap: &OpenTap) -> u64 {
        // An output enters the tap before its record counts as applied. So the replica is asked first.
        let applied = self.replica.applied_index();
        tap.first().map_or(applied, |first| applied.min(first - 1))
    }
}
