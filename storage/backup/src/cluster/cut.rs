//! A cut, with all that a backup must know about it.

use std::collections::BTreeMap;
use std::ops::Deref;

use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::format::skip::Verdicts;
use lovebird_core::ports::transport::backups;

pub(crate) struct Cut {
    answer: backups::Cut,
    /// The later one of its log time and of the wall clocks' time, in whole milliseconds.
    pub(crate) time: u64,
    /// Its time by the wall clocks, if log time is ahead of them.
    pub(crate) wall_time: Option<u64>,
    /// The records that an operator has skipped although a replica may have applied them.
    pub(super) risky_skips: BTreeMap<GroupId, Verdicts>,
}

impl Cut {
    /// `known` has the skips at a risk, as each replica knows them.
    pub(crate) fn new(
        mut answer: backups::Cut,
        time: u64,
        wall_time: Option<u64>,
        known: &[(NodeId, GroupId, Verdicts)],
    ) -> Cut {
        let mut risky_skips = BTreeMap::<GroupId, Verdicts>::new();
        for (_, group, verdicts) in known {
            risky_skips.entry(*group).or_default().extend(verdicts.clone());
        }
        // A replica that has not heard of a skip may still have the record's effect, so it is asked last.
        for (id, group) in &mut answer.groups {
            let Some(all) = risky_skips.get(id) else { continue };
            group.holders.sort_by_key(|holder| {
                !known
                    .iter()
                    .any(|(node, group, own)| node == holder && group == id && own.len() == all.len())
            });
        }
        Cut { answer, time, wall_time, risky_skips }
    }
}

impl Deref for Cut {
    type Target = backups::Cut;

    fn deref(&self) -> &backups::Cut {
        &self.answer
    }
}
