//! Full-text search: each node keeps the postings in an FTS5 index of its own.

use std::path::{Path, PathBuf};

use lovebird::feeds::{self, Feed, SinkError};
use lovebird::tables::{Change, Query, changes};
use lovebird::{GroupClient, Read};
use lovebird_sqlite::Sqlite;
use lovebird_sqlite::rusqlite::{self, Connection, OpenFlags};
use serde::Serialize;

use crate::model::{Posting, Postings};

/// `+` and `#` count as letters, so that C, C++ and C# are three words.
const SCHEMA: &str = r#"CREATE VIRTUAL TABLE IF NOT EXISTS postings
    USING fts5(title, text, source_group UNINDEXED, tokenize = "unicode61 tokenchars '+#'")"#;

#[derive(Clone)]
pub struct Search {
    file: PathBuf,
    view: feeds::View,
}

#[derive(Serialize)]
pub struct Hit {
    posting: u32,
    title: String,
}

impl Search {
    pub fn new(file: PathBuf) -> Search {
        let sink = Sqlite::new(&file, |db, id, change: Change<u32, Posting>| match change.value {
            Some(posting) => db.execute(
                "REPLACE INTO postings (rowid, title, text, source_group) VALUES (?1, ?2, ?3, ?4)",
                (change.key, posting.title, posting.text, id.group()),
            ),
            None => db.execute("DELETE FROM postings WHERE rowid = ?1", [change.key]),
        });
        let sink = sink.schema(SCHEMA).on_beginning("DELETE FROM postings WHERE source_group = ?1");
        Search { file, view: changes::<Postings>("postings").view("search", sink) }
    }

    pub fn feed(&self) -> Feed {
        self.view.feed()
    }

    /// The best 100 postings that have all the words. Sees each write that any node has acknowledged before.
    pub async fn find(self, postings: GroupClient<Postings>, words: String) -> Result<Vec<Hit>, SinkError> {
        for group in 0..postings.count() {
            // Any linearizable read tells how far the group's log has come.
            let index = postings.group(group).query(Query::get(&0), Read::Linearizable).await?.index;
            self.view.wait(group, index).await?;
        }
        Ok(tokio::task::spawn_blocking(move || select(&self.file, &words)).await??)
    }
}

fn select(file: &Path, words: &str) -> rusqlite::Result<Vec<Hit>> {
    // Within quotes, FTS5 gives no meaning to AND, `*`, `:` or brackets.
    let quoted: Vec<String> = words
        .split(|c: char| c.is_whitespace() || c.is_control() || c == '"')
        .map(|word| format!("\"{word}\""))
        .collect();
    Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?
        .prepare("SELECT rowid, title FROM postings WHERE postings MATCH ?1 ORDER BY rank, rowid LIMIT 100")?
        .query_map([quoted.join(" ")], |row| Ok(Hit { posting: row.get(0)?, title: row.get(1)? }))?
        .collect()
}
