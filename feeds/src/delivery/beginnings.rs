//! The state machine of the group `lovebird.beginnings`: the commands with which links begin.
//!
//! A link delivers exactly once only if each attempt sends the same commands. A log gives them again, but a state
//! does not, because it moves on. So a pump first stores the commands of a state here, and every pump delivers
//! these. Only a cluster with such a link has this group.
//!
//! **These types are a data format.**

use std::collections::BTreeMap;

use bytes::Bytes;
use lovebird_core::format::position::Position;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

/// The name of the group.
pub(crate) const BEGINNINGS_NAME: &str = "lovebird.beginnings";

/// The commands of all lanes together may take this much memory.
pub(crate) const BYTES_MAX: usize = 1 << 30;

/// The feed, and the number of its source group.
pub(crate) type LaneId = (String, u32);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Beginnings(BTreeMap<LaneId, Beginning>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Beginning {
    /// That of the lane. A reset begins anew.
    epoch: u64,
    /// The attempt that has stored the pieces.
    writer: u64,
    /// Each is an encoded list of commands.
    pieces: Vec<Bytes>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// No command may be delivered yet. Another attempt may take over.
    Incomplete,
    /// The commands never change again. They are those of the state at this position.
    Complete(Position),
    /// The registry has the lane's checkpoint, and the commands are dropped. A late pump must not store others.
    Delivered,
}

/// Each change is safe to repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// The piece 0 begins an attempt. The last piece has the position of the state.
    Store {
        writer: u64,
        number: usize,
        piece: Bytes,
        end: Option<Position>,
    },
    Delivered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// Another attempt, or a later epoch, has taken over.
    Overtaken,
    NoRoom,
}

impl Beginnings {
    fn bytes(&self) -> usize {
        self.0.values().flat_map(|beginning| &beginning.pieces).map(Bytes::len).sum()
    }

    fn change(&mut self, lane: LaneId, epoch: u64, change: Change) -> Result<(), Refusal> {
        let room = BYTES_MAX.saturating_sub(self.bytes());
        let empty = Beginning { epoch, writer: 0, pieces: Vec::new(), stage: Stage::Incomplete };
        let beginning = self.0.entry(lane).or_insert(empty.clone());
        if beginning.epoch < epoch {
            *beginning = empty.clone();
        }
        match change {
            _ if beginning.epoch > epoch => Err(Refusal::Overtaken),
            Change::Delivered => {
                *beginning = Beginning { stage: Stage::Delivered, ..empty };
                Ok(())
            }
            Change::Store { writer, number, .. }
                if writer == beginning.writer && number < beginning.pieces.len() =>
            {
                Ok(())
            }
            Change::Store { .. } if beginning.stage != Stage::Incomplete => Err(Refusal::Overtaken),
            Change::Store { writer, number, piece, end } => {
                if number == 0 {
                    *beginning = Beginning { writer, ..empty };
                }
                if (writer, number) != (beginning.writer, beginning.pieces.len()) {
                    return Err(Refusal::Overtaken);
                }
                if piece.len() > room {
                    // Otherwise several lanes could wait for each other's room.
                    beginning.pieces.clear();
                    return Err(Refusal::NoRoom);
                }
                beginning.pieces.push(piece);
                beginning.stage = end.map_or(Stage::Incomplete, Stage::Complete);
                Ok(())
            }
        }
    }
}

impl StateMachine for Beginnings {
    /// The lane, its epoch, and the change.
    type Command = (LaneId, u64, Change);
    type Reply = Result<(), Refusal>;
    /// The lane, its epoch, and the number of a piece.
    type Query = (LaneId, u64, usize);
    type Answer = (Stage, Option<Bytes>);
    type Snapshot = Beginnings;

    fn apply(&mut self, _: &Context, (lane, epoch, change): Self::Command) -> Self::Reply {
        self.change(lane, epoch, change)
    }

    fn query(&self, _: &Context, (lane, epoch, number): Self::Query) -> Self::Answer {
        match self.0.get(&lane).filter(|beginning| beginning.epoch == epoch) {
            Some(beginning) => (beginning.stage, beginning.pieces.get(number).cloned()),
            None => (Stage::Incomplete, None),
        }
    }

    fn snapshot(&self, _: u32) -> Beginnings {
        self.clone()
    }

    fn restore(&mut self, _: u32, beginnings: Beginnings) {
        *self = beginnings;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane() -> LaneId {
        ("copy".to_owned(), 0)
    }

    fn store(writer: u64, number: usize, is_last: bool) -> Change {
        let end = is_last.then(|| Position::new(1, writer, 0));
        Change::Store { writer, number, piece: vec![writer as u8].into(), end }
    }

    #[test]
    fn only_one_attempt_of_an_epoch_is_ever_complete() {
        let mut all = Beginnings::default();
        assert_eq!(all.change(lane(), 0, store(1, 0, false)), Ok(()));
        assert_eq!(all.change(lane(), 0, store(2, 0, false)), Ok(()));
        assert_eq!(all.change(lane(), 0, store(1, 1, true)), Err(Refusal::Overtaken));
        for _repeat in 0..2 {
            assert_eq!(all.change(lane(), 0, store(2, 1, true)), Ok(()));
        }
        assert_eq!(all.change(lane(), 0, store(1, 0, true)), Err(Refusal::Overtaken));
        assert_eq!(all.0[&lane()].pieces, [vec![2], vec![2]]);

        assert_eq!(all.change(lane(), 0, Change::Delivered), Ok(()));
        assert_eq!((all.bytes(), all.change(lane(), 0, store(3, 0, true))), (0, Err(Refusal::Overtaken)));
    }

    #[test]
    fn a_reset_begins_anew_and_ends_the_earlier_epoch() {
        let mut all = Beginnings::default();
        assert_eq!(all.change(lane(), 0, Change::Delivered), Ok(()));
        assert_eq!(all.change(lane(), 5, store(1, 0, true)), Ok(()));
        assert_eq!(all.change(lane(), 0, Change::Delivered), Err(Refusal::Overtaken));
        assert_eq!(all.0[&lane()].stage, Stage::Complete(Position::new(1, 1, 0)));
    }
}
