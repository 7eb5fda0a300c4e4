//! Serves the backups of release 0.2.1, whose groups have no common instant.
//!
//! Its tool copies the registry, then each link's targets, and then their source. It *carries* the records between
//! each feed's checkpoint and the end of the source's copy, as a [tail](crate::delivery::registry::tails) in the registry's snapshot. A
//! node still answers that tool, and a pump still delivers those tails.
//!
//! A backup at a cut needs none of this, because its logs have the records.

use std::time::Duration;

use bytes::Bytes;
use lovebird_core::client::subscription::reader::Item;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime;
use serde::{Deserialize, Serialize};

use crate::delivery::board::Board;
use crate::delivery::outlets::Failure;
use crate::delivery::place::Place;
use crate::delivery::pump::position_of;
use crate::delivery::registry::Definition;
use crate::delivery::registry::tails::{Carried, PIECE_BYTES, Piece};
use crate::operations::operators::{decode, encode};

/// Shorter than the operator's wait for the answer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
enum Request {
    /// Begins, renews or ends the hold of a backup.
    Hold { backup: u64, holds: bool },
    /// The answer is the first [`Piece`] of these records, or the reason why no node will ever have it.
    Records(Wanted),
}

#[derive(Serialize, Deserialize)]
struct Wanted {
    definition: Definition,
    group: u32,
    after: Option<Position>,
    /// Log index and log time of the source's copy. The time can be later than that of its last record.
    last: u64,
    time_ns: u64,
}

/// An error makes the operator try again, so a final refusal is an answer.
pub(crate) async fn answer(place: &Place, board: &Board, request: &[u8]) -> Result<Bytes, String> {
    let wanted = match decode(request)? {
        Request::Records(wanted) => wanted,
        Request::Hold { backup, holds } => {
            board.hold_for_backup(backup, holds);
            return Ok(Bytes::new());
        }
    };
    match runtime::timeout(READ_TIMEOUT, read(place, wanted)).await {
        Ok(Ok(piece)) => Ok(encode(&Ok::<_, String>(piece))),
        Ok(Err(Failure::Lost(reason))) => Ok(encode(&Err::<Piece, _>(reason))),
        Ok(Err(Failure::Refused(reason) | Failure::Unreadable(reason))) => Err(reason),
        Ok(Err(_)) | Err(_) => Err("the source has not sent its records in time".to_owned()),
    }
}

async fn read(
    place: &Place,
    Wanted { definition, group, after, last, time_ns }: Wanted,
) -> Result<Piece, Failure> {
    let client = place.groups(&definition.source).await.and_then(|groups| groups.client(group));
    let mut reader = definition.follow(client.map_err(Failure::Unreadable)?.reader(), after);
    reader.connect().await?;
    let (mut records, mut bytes, mut index) = (Vec::new(), 0, after.map_or(0, Position::index));
    if index > last {
        return Err(Failure::Lost(format!(
            "its cursor is at record {index}, but the source's copy ends with {last}"
        )));
    }
    while index < last && bytes < PIECE_BYTES {
        let Item::Record(record) = reader.next().await? else {
            unreachable!("the reader has asked for no state")
        };
        // The records are slices of the messages, so those without items count, too.
        bytes += size_of::<Carried>() + record.payload.len() + record.reply.len() + record.events.len();
        index = record.index;
        records.extend(definition.has_items(&record).then(|| Carried::of(record, definition.reads_events)));
    }
    let end = position_of(&reader)?;
    // The restored log knows only the time of its snapshot, and recognizes a position by it.
    Ok(Piece { records, end: if index == last { Position::new(end.log(), last, time_ns) } else { end } })
}
