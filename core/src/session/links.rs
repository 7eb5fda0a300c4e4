//! The cursors of the [links](crate::format::link) into a group. Like the sessions, they have an applied copy and a working copy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::format::link::{LinkCursor, LinkId};
use crate::format::record::Number;

/// Maximum number of cursors in a group. A link has one for each group of its source, and new ones after each reset.
const LINKS_MAX: usize = 1 << 18;

/// The cursor of each link that has sent a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Links(BTreeMap<LinkId, LinkCursor>);

impl Links {
    pub(crate) fn cursor(&self, link: LinkId) -> LinkCursor {
        self.0.get(&link).copied().unwrap_or_default()
    }

    /// Checks that a command follows the cursor of its link. The error is a sentence for the pump.
    pub(crate) fn admit(&self, link: LinkId, number: Number) -> Result<(), &'static str> {
        let cursor = self.cursor(link);
        if cursor.next(link, number.sequence) != number || number.sequence < cursor.index {
            return Err("the command does not follow the cursor of its link");
        }
        if cursor.total == 0 && self.0.len() >= LINKS_MAX {
            return Err("the group has no room for the cursor of another link");
        }
        Ok(())
    }

    /// Records that an admitted command has entered the log.
    pub(crate) fn enter(&mut self, link: LinkId, number: Number) {
        self.0.entry(link).or_default().advance(number.sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_command_follows_even_within_one_large_record() {
        let (link, mut links) = (LinkId::from_hash(7), Links::default());
        let first = links.cursor(link).next(link, 5);
        for _ in 0..1 << 16 {
            let next = links.cursor(link).next(link, 5);
            assert_eq!((LinkId::of(next), links.admit(link, next)), (Some(link), Ok(())));
            links.enter(link, next);
            assert!(links.admit(link, next).is_err() && links.admit(link, first).is_err(), "a repeat");
        }
        let mut cursor = links.cursor(link);
        assert_eq!(cursor, LinkCursor { index: 5, within: 1 << 16, total: 1 << 16 });
        assert!(links.admit(link, cursor.next(link, 4)).is_err(), "a step back");
        cursor.advance(6);
        assert!(links.admit(link, cursor.next(link, 7)).is_err(), "a gap");
    }
}
