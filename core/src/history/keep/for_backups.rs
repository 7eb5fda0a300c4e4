//! The history that a node keeps for a backup in progress, and the history that a backup must have.

use super::{Keeper, Stretch};
use crate::history::backups::HELD_BYTES;
use crate::ports::past::{Base, Past};
use crate::ports::transport::backups::NeededPast;

impl Keeper {
    /// The oldest state that a backup in progress needs. New replicas do not get it.
    pub(super) fn needed_by_backups(&self) -> Option<Base> {
        let first = self.node.backups.first_held(self.settings.group)?;
        let bytes_max = HELD_BYTES.min(self.settings.log_bytes);
        let frees_earlier = |stretch: &&Stretch| {
            let next = stretch.base.next_entry();
            next <= first || self.past.log.bytes_from(next) >= bytes_max
        };
        let stretches = self.stretches();
        let oldest = stretches.iter().rfind(frees_earlier).or(stretches.first());
        Some(oldest.map(|stretch| stretch.base).unwrap_or_default())
    }

    /// The history that a backup must have. With `needs_all`, that is all which the node keeps on purpose.
    pub(crate) fn needed_past(&self, needs_all: bool) -> NeededPast {
        let kept_after = self.stretches().first().map_or(u64::MAX, |oldest| oldest.base.index);
        let kept_after = kept_after.max(self.past.outputs_after());
        let retained_after = self.retention().map(|retention| self.retained(retention).index);
        let mut needs: Vec<u64> = self.holds().iter().map(|hold| hold.after).collect();
        needs.extend(retained_after);
        needs
            .extend(self.node.bookmarks.first_needed(self.settings.group).map(|next| next.saturating_sub(1)));
        if needs_all && retained_after.is_none() {
            needs.push(self.past.last_index().saturating_sub(self.settings.keep_records));
            let kept = |keep| self.oldest(keep, self.settings.log_bytes, &self.stretches());
            needs.extend(self.settings.keep.and_then(kept).map(|base| base.index));
        }
        NeededPast { kept_after, needed_after: needs.into_iter().min().unwrap_or(u64::MAX), retained_after }
    }
}
