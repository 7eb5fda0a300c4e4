//! Notices that a table is no longer the one that has a source's earlier rows.
//!
//! The beginning of any source creates a dropped table again. So each table gets a random identity, as the default of
//! its column `_feed`. Unlike an OID, that survives a dump, an upgrade and a new name. Each source notes the identity
//! in a row of `lovebird_cursors`, in the transaction of its batch. **Databases store both.**
//!
//! A table without an identity is an operator's work, such as a copy. Only its [`Proof`] can tell whether it is complete.

use lovebird_core::ports::runtime::random_u64;

use crate::names::FEED;
use crate::{Column, Misfit, Proof, Table};

/// No feed has such a name. Rows that no feed has written show it.
const PREFIX: &str = "none~";

/// The end of the definition of `_feed`, with a new identity.
pub(crate) fn new_default() -> String {
    format!(" DEFAULT '{PREFIX}{:016x}'", random_u64())
}

/// The identity of a table, as one source meets it.
#[derive(Debug)]
pub struct Identity<'a> {
    table: &'a Table,
    /// Empty if the table has none.
    present: &'a str,
    /// Begins the keys of the notes of all sources of the feed.
    feed_key: String,
    key: String,
    waiver: String,
}

impl<'a> Identity<'a> {
    /// Reads the source's note, with [`Identity::parameters`]. A shard that a reshape has added has none yet. Its
    /// earlier rows are from another shard, so any note of its feed that differs counts.
    pub const NOTED: &'static str = "SELECT coalesce((SELECT cursor FROM lovebird_cursors WHERE source = $1),
        (SELECT min(cursor) FROM lovebird_cursors WHERE substr(source, 1, length($2)) = $2 AND cursor <> $3))";

    /// `existing` must be the columns that the batch's transaction sees.
    pub fn new(table: &'a Table, existing: &'a [Column], feed: &str, shard: u32) -> Self {
        let default = existing.iter().find(|column| column.name == FEED).and_then(|it| it.default.as_deref());
        let present = default.and_then(|sql| sql.split('\'').nth(1)).filter(|text| text.starts_with(PREFIX));
        let feed_key = format!("table of {feed}/");
        let key = format!("{feed_key}{shard}");
        Identity {
            table,
            present: present.unwrap_or_default(),
            feed_key,
            key,
            waiver: Proof::waiver(feed, shard),
        }
    }

    /// The parameters of [`Identity::NOTED`].
    pub fn parameters(&self) -> [&str; 3] {
        [&self.key, &self.feed_key, self.present]
    }

    /// The statement that brings the source's note up to date, if it needs one.
    ///
    /// # Errors
    /// If the source does not start here, and has written its earlier rows into another table.
    pub fn check(&self, noted: Option<&str>, is_start: bool) -> Result<Option<String>, Misfit> {
        if noted == Some(self.present) {
            return Ok(None);
        }
        let note = format!(
            "INSERT INTO lovebird_cursors (source, cursor) VALUES ('{}', '{}') \
             ON CONFLICT (source) DO UPDATE SET cursor = excluded.cursor",
            self.key.replace('\'', "''"),
            self.present
        );
        if is_start || noted.is_none() || self.present.is_empty() {
            return Ok(Some(note));
        }
        Err(Misfit::TableReplaced {
            table: self.table.name().to_owned(),
            from: self.table.refill_from(),
            remedy: format!("{note}; {}", self.waiver),
        })
    }
}
