//! Decides how far a group's log is purged, and whether a snapshot is due. Nothing else does.
//!
//! Each reason to keep records is a [`Row`]. A row keeps the log from one entry to its end, so the oldest row that stays is the purge
//! point. Whether a row stays or *yields* depends on its [`Rank`], and on the *spare room*: the free disk space beyond four
//! [floors](crate::ports::room) and the next snapshot. A floor is 2 % of the disk, and at most 64 MiB. Commands are refused only below
//! three floors, so a row yields before that.
//!
//! With 100 MB of spare room:
//!
//! | holder | rank | bytes | |
//! |---|---|---:|---|
//! | the records after the newest snapshot | needed | 30 MB | stays |
//! | a feed | promised | 50 MB | stays |
//! | a member that is away | convenient | 140 MB | stays, because it adds only 90 MB to the feed |
//! | a backup | convenient | 400 MB | yields |

use crate::ports::extension::Holder;

/// A wanted row stays while the spare room is at least the size of the files that it keeps, divided by this number.
const WANTED_SHARE: u64 = 16;

/// What happens to a row when disk space runs short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rank {
    /// The row stays, even if commands are then refused.
    Promised,
    /// The row stays, and a snapshot is forced, which makes it short.
    Needed,
    /// The row yields when the spare room is nearly gone. The program has asked for it, or a member is making progress with it.
    Wanted,
    /// The row yields when it takes more than the spare room that is left.
    Convenient,
}

/// The disk space that it takes to keep the log from some entry on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    /// The entries, and the older snapshots among them. A purge gives this space back to the disk.
    pub(super) files: u64,
    /// The replies and events that a store keeps for the entries. A store reuses this space, but never gives it back.
    pub(super) store: u64,
}

impl Cost {
    pub(super) fn bytes(self) -> u64 {
        self.files + self.store
    }

    pub(super) fn beyond(self, other: Cost) -> Cost {
        Cost { files: self.files.saturating_sub(other.files), store: self.store.saturating_sub(other.store) }
    }
}

/// One reason to keep records.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) holder: Holder,
    pub(super) rank: Rank,
    /// The raft index of the first entry that the holder needs.
    pub(super) first: u64,
    pub(super) cost: Cost,
}

/// Whether a snapshot would be due if disk space did not matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft::snapshots) enum Schedule {
    NotDue,
    /// The usual limits are reached, but the state is so large that the snapshot should wait for more log.
    Delayed,
    Due,
}

/// The holds on one group's log.
#[derive(Clone, Debug)]
pub(super) struct Table {
    /// The records that no snapshot covers.
    pub(super) tail: Row,
    pub(super) rows: Vec<Row>,
    /// The cost of all entries that the log has now.
    pub(super) stored: Cost,
    /// The size of the newest snapshot's file. The next one needs about as much.
    pub(super) snapshot_bytes: u64,
    pub(super) schedule: Schedule,
}

/// The free space on the node's disk, and what the node's other groups claim of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    /// The free bytes beyond four floors. Negative if fewer are free.
    pub(super) spare: i64,
    pub(super) floor: u64,
    /// The number of groups on the node.
    pub(super) groups: u64,
    /// The sum of the other groups' [`Decision::margin`].
    pub(super) margin_of_others: u64,
}

impl Space {
    /// A disk that does not tell its free space.
    pub(super) const UNLIMITED: Space = Space { spare: i64::MAX, floor: 0, groups: 1, margin_of_others: 0 };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    /// The raft index of the first entry that stays. Each row that begins earlier has yielded.
    pub(super) first_kept: u64,
    pub(super) is_snapshot_due: bool,
    /// Whether the purge may wait for the entries that are on their way to a follower. That wait yields like a convenient row.
    pub(super) may_purge_wait: bool,
    /// The group's part of the spare room, after the purge.
    pub(super) spare: u64,
    /// The spare room that the rows which stay rely on.
    pub(super) margin: u64,
    /// The decision may change once the group has written this many bytes.
    pub(super) valid_for_bytes: u64,
}

/// See the module.
pub(super) fn decide(table: &Table, space: Space) -> Decision {
    // The group gets the spare room that the others do not rely on, and at least an equal part of all.
    let of_node = space.spare.saturating_sub_unsigned(table.snapshot_bytes);
    let equal_part = of_node.min(of_node / space.groups.max(1).cast_signed());
    let of_group = of_node.saturating_sub_unsigned(space.margin_of_others).max(equal_part);
    // A purge up to a row frees the files before it.
    let spare_with = |row: &Row| {
        of_group.saturating_add_unsigned(table.stored.beyond(row.cost).files).max(0).cast_unsigned()
    };
    // If each group keeps this little, all of them together take one floor.
    let little = space.floor / space.groups.max(1);

    // Go down the ranks. A row costs only what it adds to the rows of higher ranks that stay.
    let mut oldest = &table.tail;
    let mut margin = 0;
    for rank in [Rank::Promised, Rank::Wanted, Rank::Convenient] {
        let higher = oldest.cost;
        for row in table.rows.iter().filter(|row| row.rank == rank) {
            let added = row.cost.beyond(higher);
            let needed = match rank {
                Rank::Promised | Rank::Needed => 0,
                Rank::Wanted if added.bytes() <= little => 0,
                Rank::Wanted => added.files.div_ceil(WANTED_SHARE) + added.store,
                Rank::Convenient => added.bytes(),
            };
            if needed <= spare_with(row) {
                margin = margin.max(needed);
                oldest = if row.first < oldest.first { row } else { oldest };
            }
        }
    }

    // The state may have grown by as much as the tail. So the snapshot must come while that much room is left.
    let spare = spare_with(oldest);
    let tail_bytes = table.tail.cost.bytes();
    let is_behind_promise =
        table.rows.iter().any(|row| row.rank == Rank::Promised && row.first < table.tail.first);
    let is_snapshot_due = match table.schedule {
        Schedule::Due => true,
        Schedule::Delayed => tail_bytes > spare,
        // While a promised row keeps older entries, a snapshot frees nothing, and may have to stay. It is only a last resort.
        Schedule::NotDue if is_behind_promise => {
            space.spare <= 0 && tail_bytes > little.max(2 * table.snapshot_bytes)
        }
        // A snapshot that frees next to nothing would only wear the disk.
        Schedule::NotDue => tail_bytes > spare.max(little).max(table.snapshot_bytes.min(space.floor)),
    };
    Decision {
        first_kept: oldest.first,
        is_snapshot_due,
        may_purge_wait: table.stored.beyond(oldest.cost).bytes() <= of_group.max(0).cast_unsigned(),
        spare,
        margin: margin + tail_bytes,
        valid_for_bytes: (spare / (2 * WANTED_SHARE)).max(little / 4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANKS: [Rank; 3] = [Rank::Promised, Rank::Wanted, Rank::Convenient];

    /// The log ends at the entry 1,000, and each entry takes one byte in it.
    fn row(rank: Rank, bytes: u64) -> Row {
        Row { holder: Holder::History, rank, first: 1000 - bytes, cost: Cost { files: bytes, store: 0 } }
    }

    /// The log has just what these rows hold, and a tail of 30 bytes.
    fn table(rows: Vec<Row>) -> Table {
        let tail = row(Rank::Needed, 30);
        let stored = rows.iter().chain([&tail]).min_by_key(|row| row.first).unwrap().cost;
        Table { tail, rows, stored, snapshot_bytes: 0, schedule: Schedule::NotDue }
    }

    fn space(spare: i64) -> Space {
        Space { spare, floor: 10, groups: 1, margin_of_others: 0 }
    }

    fn kept(table: &Table, space: Space) -> u64 {
        1000 - decide(table, space).first_kept
    }

    #[test]
    fn each_rank_yields_at_its_own_mark() {
        let by_rank = |spare| RANKS.map(|rank| kept(&table(vec![row(rank, 190)]), space(spare)));
        assert_eq!(by_rank(160), [190, 190, 190]);
        assert_eq!(by_rank(159), [190, 190, 30]);
        assert_eq!(by_rank(9), [190, 30, 30]);
        assert_eq!(by_rank(-1000), [190, 30, 30]);
    }

    #[test]
    fn a_row_costs_only_what_it_adds_and_gains_what_an_older_one_gives_up() {
        let rows = vec![row(Rank::Promised, 50), row(Rank::Convenient, 140), row(Rank::Convenient, 400)];
        assert_eq!(
            [350, 100, -170, -171].map(|spare| kept(&table(rows.clone()), space(spare))),
            [400, 140, 140, 50]
        );
    }

    #[test]
    fn the_replies_in_a_store_count_in_full_because_a_purge_does_not_free_their_room() {
        let replies = |rank| Row { cost: Cost { files: 40, store: 500 }, ..row(rank, 40) };
        let by_rank = |spare| RANKS.map(|rank| kept(&table(vec![replies(rank)]), space(spare)));
        assert_eq!([by_rank(510), by_rank(499)], [[40, 40, 40], [40, 30, 30]]);
    }

    #[test]
    fn a_snapshot_comes_early_if_the_tail_takes_more_than_the_spare_room() {
        let is_due = |schedule, snapshot_bytes, space| {
            decide(&Table { schedule, snapshot_bytes, ..table(Vec::new()) }, space).is_snapshot_due
        };
        for schedule in [Schedule::NotDue, Schedule::Delayed] {
            assert!(!is_due(schedule, 0, space(30)) && is_due(schedule, 0, space(29)));
            assert!(!is_due(schedule, 100, space(130)) && is_due(schedule, 100, space(129)));
        }
        let full = Space { floor: 30, ..space(0) };
        assert!(!is_due(Schedule::NotDue, 0, full) && is_due(Schedule::Delayed, 0, full));
        assert!(
            is_due(Schedule::Due, 0, Space::UNLIMITED) && !is_due(Schedule::Delayed, 0, Space::UNLIMITED)
        );
    }

    #[test]
    fn a_snapshot_that_a_promise_would_keep_from_freeing_anything_waits_until_no_room_is_spare() {
        let is_due =
            |bytes, spare| decide(&table(vec![row(Rank::Promised, bytes)]), space(spare)).is_snapshot_due;
        assert_eq!([is_due(30, 1), is_due(31, 1), is_due(31, 0)], [true, false, true]);
    }

    #[test]
    fn a_purge_may_wait_for_a_follower_only_while_the_entries_take_no_more_than_the_spare_room() {
        let overdue = Table { stored: row(Rank::Convenient, 190).cost, ..table(Vec::new()) };
        assert_eq!([160, 159].map(|spare| decide(&overdue, space(spare)).may_purge_wait), [true, false]);
        assert!(decide(&table(Vec::new()), space(-1000)).may_purge_wait);
    }

    #[test]
    fn groups_share_the_spare_room_and_each_gets_at_least_an_equal_part() {
        let kept = |bytes, margin_of_others| {
            let space = Space { groups: 4, margin_of_others, ..space(400) };
            kept(&table(vec![row(Rank::Convenient, bytes)]), space)
        };
        assert_eq!([kept(330, 100), kept(330, 101)], [330, 30]);
        assert_eq!([kept(130, 9000), kept(131, 9000)], [130, 30]);
    }

    /// Tries all tables of three rows, with all these sizes, on all these disks.
    #[test]
    fn no_promise_ever_yields_and_nothing_else_keeps_a_disk_short() {
        let rows = || RANKS.into_iter().flat_map(|rank| [5, 30, 35, 200, 900].map(|bytes| row(rank, bytes)));
        let pairs = || rows().flat_map(|first| rows().map(move |second| vec![first.clone(), second]));
        for rows in pairs().flat_map(|pair| rows().map(move |third| [pair.clone(), vec![third]].concat())) {
            let table = table(rows);
            let promised = table.rows.iter().filter(|row| row.rank == Rank::Promised);
            let promised = promised.map(|row| row.cost.files).fold(30, u64::max);
            let mut before = 0;
            for spare in [-2000, -500, -10, 0, 1, 20, 100, 500, 2000] {
                let kept = kept(&table, space(spare));
                let spare_after = spare + (table.stored.files - kept).cast_signed();
                assert!(kept >= promised, "a promise yields: {table:?}, {spare}");
                assert!(spare_after > 0 || kept <= promised + 10, "the disk stays short: {table:?}, {spare}");
                assert!(kept >= before, "more room keeps less: {table:?}, {spare}");
                before = kept;
            }
            assert_eq!(before, table.stored.files);
        }
    }
}
