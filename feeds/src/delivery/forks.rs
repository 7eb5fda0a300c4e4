//! Finds the place at which a restore, a rescue or a revival has forked a log. The [eras](era) of its records show it.

use lovebird_core::client::subscription::reader::{Item, RawRecord, Reader};
use lovebird_core::format::era::{self, Fork};
use lovebird_core::format::position::Position;

use crate::delivery::place::AnyClient;

/// The log of a group that a feed reads. `end` lies after all commands that were acknowledged when this value was made.
pub(crate) struct ForkedLog {
    source: AnyClient,
    end: Position,
    term: u64,
}

impl ForkedLog {
    pub(crate) async fn of(source: AnyClient) -> Result<ForkedLog, String> {
        let end = source.backlog(0, true).await?.end;
        let term = source.replica_status().await?.term;
        Ok(ForkedLog { source, end, term })
    }

    /// Whether the records up to `index` are those that have followed `checkpoint` before the log was forked.
    pub(crate) async fn has_kept(&self, checkpoint: Position, index: u64) -> Result<bool, String> {
        if index > self.end.index() {
            return Ok(false);
        }
        let written = era::of(self.record(index).await?.term);
        // An era that has begun after the checkpoint may have replaced these records, in an earlier fork.
        let at_checkpoint = era::first_term(0, Fork::Uneven, checkpoint.time_ns()).map_or(0, era::of);
        Ok(written < era::of(self.term).min(at_checkpoint))
    }

    /// The place after the last record from before the fork that has followed `checkpoint`. The inner error says why
    /// nobody can tell that place.
    pub(crate) async fn fork(&self, checkpoint: Position) -> Result<Result<Position, &'static str>, String> {
        if era::of(self.term) == 0 {
            return Ok(Err("shows no fork, as after a restore from a single file, or in a recreated shard"));
        }
        let first = self.first_index().await?;
        let mut new = first..self.end.index() + 1;
        while !new.is_empty() {
            let middle = new.start.midpoint(new.end - 1);
            match era::of(self.record(middle).await?.term) < era::of(self.term) {
                true => new.start = middle + 1,
                false => new.end = middle,
            }
        }
        let fork = self.place_after(new.start - 1).await?;
        let is_checkpoint = fork.index() == checkpoint.index() && fork.time_ns() == checkpoint.time_ns();
        if is_checkpoint || fork.index() == 0 {
            return Ok(Ok(fork));
        }
        if new.start == first {
            // If all logs were forked at the same instant, no checkpoint is beyond the fork.
            let is_certain = era::began_at_cut(self.term) && fork.index() <= checkpoint.index();
            return Ok(is_certain
                .then_some(fork)
                .ok_or("may no longer have the first record after its fork"));
        }
        let is_only_fork = self.has_kept(checkpoint, fork.index()).await?;
        Ok(is_only_fork
            .then_some(fork)
            .ok_or("may have been forked more than once since the feed's checkpoint"))
    }

    pub(crate) async fn place_after(&self, index: u64) -> Result<Position, String> {
        let time_ns = self.source.backlog(index, true).await?.time_ns.unwrap_or(0);
        Ok(Position::new(self.end.log(), index, time_ns))
    }

    /// The log index of the oldest record, or of the next one if the log has none.
    async fn first_index(&self) -> Result<u64, String> {
        let last = self.end.index();
        if last == 0 || self.source.backlog(last - 1, true).await?.is_purged {
            return Ok(last + 1);
        }
        Ok(first_of(self.source.reader().at_oldest()).await?.index)
    }

    async fn record(&self, index: u64) -> Result<RawRecord, String> {
        first_of(self.source.reader().after(Position::new(self.end.log(), index - 1, 0))).await
    }
}

async fn first_of(mut reader: Reader) -> Result<RawRecord, String> {
    match reader.next().await.map_err(|error| error.to_string())? {
        Item::Record(record) => Ok(record),
        Item::State { .. } => Err("the source has sent a state in place of a record".to_owned()),
    }
}
