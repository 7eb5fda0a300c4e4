//! Takes the profiles of the members from PostgreSQL.

use lovebird::security::Secret;
use lovebird::sources::SourceFeed;
use serde::Deserialize;

use crate::model::{Member, Members};

/// Who writes the table `members`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    Routes,
    Postgres,
}

/// The columns that the site needs. The table may have more.
#[derive(Deserialize)]
struct Row {
    name: String,
    industry: String,
}

pub fn from_postgres(url: Secret) -> SourceFeed {
    lovebird_postgres::rows::<Row>("members", url, "members")
        .into_table::<Members>("members", |Row { name, industry }| (name, Member { industry }))
}
