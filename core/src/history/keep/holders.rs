//! Says for whom a replica keeps its history, and how much room that takes.

use super::Keeper;
use crate::collections::SmallMap;
use crate::ports::extension::Holder;
use crate::ports::past::Base;

impl Keeper {
    /// The room that each holder would take if it were the only one. Without any hold, the node would purge the entries up to `outdated`.
    pub(crate) fn holders(&self, outdated: Option<u64>) -> SmallMap<Holder, u64> {
        let mut holders = SmallMap::new();
        let mut note = |holder: Holder, oldest: Option<Base>| {
            if let Some(oldest) = oldest {
                // A feed has one hold by the registry, and one by this node's program.
                let bytes = holders.entry(holder).or_default();
                *bytes = self.held_bytes(oldest, outdated).max(*bytes);
            }
        };
        note(Holder::Backup, self.held_for_backups());
        for (holder, hold) in self.named_holds() {
            note(holder, self.held_by(vec![hold]));
        }
        if let Some(retention) = self.settings.retention {
            let name = self.settings.label.split('/').next().unwrap_or_default();
            note(Holder::Retention(name.to_owned()), Some(self.retained(retention)));
        }
        if let Some(keep) = self.settings.keep {
            note(Holder::History, self.oldest(keep, self.settings.log_bytes, &self.stretches()));
        }
        holders
    }
}
