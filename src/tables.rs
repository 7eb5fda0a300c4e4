//! Tables: replicated, sorted maps whose changelog is compacted by key. [The guide](crate::guide::tables) explains them.

pub use lovebird_feeds::table::{
    Answer, AnyTable, Bookmark, Change, Changelog, ChangelogError, DiskTable, InStore, Outcome, Pages, Query,
    Row, Step, Table, TableClient, TableKey, TableStore, Visit, changes,
};
