//! Remembers the texts that have passed the rules, so that a statement that runs again is not read again.
//!
//! The verdict on a text follows from the text, the schema and the settings for foreign keys. Each change of the last
//! two clears this cache together with the compiled statements. So a hit gives just what a miss would work out.

use std::collections::HashMap;
use std::sync::Arc;

use super::{CACHED_SQL_BYTES, CACHED_STATEMENTS};

/// A full cache begins anew. With this many texts, that is rare even among many statements that run only once.
const TEXTS_MAX: usize = 2 * CACHED_STATEMENTS;

/// A text with one statement, which reads or writes rows and has no recursion.
#[derive(Clone)]
pub(super) struct Accepted {
    /// The statement, without the comments and semicolons around it.
    pub(super) sql: Arc<str>,
    /// See [`Schema::stored_dates`](super::schema::Schema::stored_dates).
    pub(super) stored_dates: u8,
}

/// Holds at most 1 MiB of SQL.
#[derive(Default)]
pub(super) struct AcceptedTexts(HashMap<Arc<str>, Accepted>);

impl AcceptedTexts {
    pub(super) fn get(&self, text: &str) -> Option<Accepted> {
        if text.len() > CACHED_SQL_BYTES { None } else { self.0.get(text).cloned() }
    }

    pub(super) fn insert(&mut self, text: &str, accepted: Accepted) {
        if text.len() > CACHED_SQL_BYTES {
            return;
        }
        if self.0.len() >= TEXTS_MAX {
            self.clear();
        }
        let key = if *accepted.sql == *text { accepted.sql.clone() } else { text.into() };
        self.0.insert(key, accepted);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
