//! Where a reader begins in one shard.

use std::cmp::Ordering;

use lovebird::serve::Failure;
use lovebird::serve::axum::http::StatusCode;
use lovebird::subscriptions::Position;

use crate::catalog::{Kind, LogId};

#[derive(Clone, Copy)]
pub enum Start {
    Oldest,
    Now,
    /// An offset, and the log position from the field `next` of a line, if the reader has passed that. The reader needs the log after that
    /// position, and Lovebird uses it to detect a restore. It is the position of the line's record, or a later one while the reader is
    /// still listing the rows of a table.
    At(u64, Option<Position>),
}

/// The field `next` of the line with this offset.
pub fn next_after(offset: u64, position: Option<Position>) -> String {
    position.map_or_else(|| (offset + 1).to_string(), |position| format!("{}~{position}", offset + 1))
}

impl Start {
    /// Reads the parameter `from`, which has a start for each of `count` shards, or one word for all.
    pub fn parse_all(from: &str, count: usize) -> Result<Vec<Start>, Failure> {
        let starts = from.split(',').map(Start::parse).collect::<Option<Vec<_>>>();
        let invalid = || {
            Failure::invalid(
                "invalid from: expected `oldest`, `now`, an offset, or the field `next` of a line",
            )
        };
        match starts.ok_or_else(invalid)?[..] {
            [start @ (Start::Oldest | Start::Now)] => Ok(vec![start; count]),
            ref starts if starts.len() == count => Ok(starts.to_vec()),
            _ => Err(Failure::invalid(format!(
                "invalid from: each shard has its own offsets, so give {count} with commas between them, or choose one with shard=N"
            ))),
        }
    }

    fn parse(text: &str) -> Option<Start> {
        match (text, text.split_once('~')) {
            ("" | "0" | "oldest", _) => Some(Start::Oldest),
            ("now", _) => Some(Start::Now),
            (_, Some((offset, position))) => {
                Some(Start::At(offset.parse().ok()?, Some(position.parse().ok()?)))
            }
            (offset, None) => Some(Start::At(offset.parse().ok()?, None)),
        }
    }

    /// The log index of the first record to read, in a shard that ends at `last`.
    pub fn index(self, log: &LogId, last: u64) -> Result<u64, Failure> {
        let gone = |text: String| Err(Failure::new(StatusCode::GONE, text));
        match self {
            Start::Oldest => Ok(1),
            Start::Now => Ok(last + 1),
            Start::At(offset, _) if offset <= log.offset_base() => gone(format!(
                "the offset {offset} belongs to an earlier {}, which was deleted: begin again without `from`",
                log.name
            )),
            Start::At(offset, _) if offset - log.offset_base() > last + 1 => gone(format!(
                "the offset {offset} is beyond the end, {}. It belongs to another shard, or a restore has taken its records back",
                log.offset_base() + last + 1
            )),
            Start::At(_, Some(position)) if position.index() > last => gone(
                "the rows that you have read belong to another shard, or a restore has taken them back"
                    .to_owned(),
            ),
            Start::At(offset, position) => {
                let index = offset - log.offset_base();
                match position.map(|position| (position.index() + 1).cmp(&index)) {
                    None | Some(Ordering::Equal) => Ok(index),
                    Some(Ordering::Greater) if log.kind == Kind::Table => Ok(index),
                    _ => Err(Failure::invalid("invalid from: pass the field `next` as it is")),
                }
            }
        }
    }
}
