//! Carries a lane over a restore, after which its cursor names a log that no longer exists.
//!
//! | the groups were restored | who stores the cursor | the lane continues |
//! |---|---|---|
//! | at a cut | the cluster | always, because cursor and log are from the same instant |
//! | at a cut | only the sink | if the log has a record with the cursor's index and time |
//! | by a rescue, or from an older backup | either | likewise, and a link only if each target has all up to its checkpoint, and nothing from beyond the fork |

use lovebird_core::client::subscription::reader::Item;
use lovebird_core::format::era::{self, Fork};
use lovebird_core::format::position::Position;

use super::{Pump, position_of};
use crate::delivery::forks::ForkedLog;
use crate::delivery::outlets::{Failure, Input};
use crate::delivery::registry::tails::{Carried, NextCarried};
use crate::delivery::registry::{Checkpoint, Command};
use crate::delivery::scan::Scan;

impl Pump {
    /// Moves a cursor into the restored log, if both come from one cut. Returns any other cursor unchanged.
    pub(super) async fn cross_cut(&mut self, cursor: Position) -> Result<Position, Failure> {
        if !self.is_kept_by_cluster(cursor) {
            return Ok(cursor);
        }
        // The first two questions wake no group.
        let source = &self.task.feed.definition.source;
        let nearest = self.task.place.backlog(source, self.task.group, cursor.index()).await;
        if nearest.map_err(Failure::Unreadable)?.end.log() == cursor.log() {
            return Ok(cursor);
        }
        let source = self.source().await?;
        if !era::began_at_cut(source.replica_status().await.map_err(Failure::Unreadable)?.term) {
            return Ok(cursor);
        }
        let log = source.backlog(cursor.index(), true).await.map_err(Failure::Unreadable)?;
        // A cursor outside the log stays as it is, because it may still have carried records.
        if log.is_purged || log.end.index() < cursor.index() {
            return Ok(cursor);
        }
        // A process that has outlived the restore remembers lost cursors. The new registry refuses it here.
        self.store(self.lane.checkpoint).await?;
        self.pipe.check_after_restore(Fork::AtCut).await?;
        Ok(Position::new(log.end.log(), cursor.index(), cursor.time_ns()))
    }

    /// Whether a backup would have this cursor, as a valid one. A lane that was lost before a cut stays lost.
    fn is_kept_by_cluster(&self, cursor: Position) -> bool {
        let feed = &self.task.feed;
        let is_in_registry = feed.view.is_none() && self.lane.position() == Some(cursor);
        let is_lost = self.lane.trouble.as_ref().is_some_and(|trouble| trouble.is_lost);
        (is_in_registry || feed.outlet.has_cursor_in_cluster()) && !is_lost
    }

    /// Moves the checkpoint into a restored log that has confirmed its time. The check holds only before the next
    /// delivery, so no later pump may repeat it.
    pub(super) async fn enter_restored_log(&mut self, position: Position) -> Result<(), Failure> {
        if let Some(reach) = self.pipe.reach_after_restore().await?.filter(|reach| *reach > position.index())
        {
            self.retrace(position, reach).await?;
        }
        self.pipe.check_after_restore(Fork::Uneven).await?;
        if self.task.feed.view.is_none() {
            self.store(Some(Checkpoint { position, mark: self.pipe.mark() })).await?;
        }
        self.advance(position);
        Ok(())
    }

    /// Shows the pipe the records after the checkpoint from which its destination has something, up to the log index `reach`.
    async fn retrace(&mut self, checkpoint: Position, reach: u64) -> Result<(), Failure> {
        let stopped = || Failure::Unreadable("the pump is stopped".to_owned());
        let source = self.source().await?;
        let check = async { ForkedLog::of(source).await?.has_kept(checkpoint, reach).await };
        if !self.task.unless_stopped(check).await.ok_or_else(stopped)?.map_err(Failure::Unreadable)? {
            return Err(Failure::Lost(format!(
                "after a restore, its destination has the effect of record {reach}, which the source may have lost"
            )));
        }
        let mut reader = self.task.feed.definition.follow(self.task.reader().await?, Some(checkpoint));
        let mut origins = self.reader_of_origins(Some(checkpoint)).await?;
        let mut passed = checkpoint.index();
        while passed < reach {
            let Some(Item::Record(first)) = self.next(&mut reader).await? else { return Err(stopped()) };
            let mut records = self.gather(first, &mut reader);
            passed = position_of(&reader)?.index();
            if let Some(origins) = &mut origins {
                records = self.only_from_links(origins, records, passed).await?.ok_or_else(stopped)?;
            }
            self.pipe.retrace((self.task.feed.adapt)(Input::Records(records))).await?;
        }
        Ok(())
    }

    /// Returns when the registry has this checkpoint.
    pub(super) async fn store(&mut self, checkpoint: Option<Checkpoint>) -> Result<(), Failure> {
        let mut report = self.lane.report(self.task.place.id());
        report.checkpoint = checkpoint;
        let command = Command::Reports(vec![(self.task.feed.name.clone(), self.task.group, report)]);
        let registry = self.task.place.registry().await.map_err(Failure::Unreadable)?;
        registry.propose(command).await.map(drop).map_err(|error| Failure::Unreadable(error.to_string()))
    }

    /// Delivers the records that an [older backup](crate::delivery::registry::tails) has carried for this lane. Returns whether
    /// the lane has moved.
    pub(super) async fn deliver_carried(&mut self) -> Result<bool, Failure> {
        let resumed = self.pipe.resume(self.lane.checkpoint).await?.or(self.lane.now);
        if resumed.and_then(Scan::of).is_some() {
            return Ok(false);
        }
        let (mut after, place) = (resumed, self.task.place.clone());
        loop {
            let (feed, group) = (self.task.feed.name.clone(), self.task.group);
            let next = place.carried(NextCarried { feed, group, after, records_max: self.retries.limit() });
            let piece = self.task.unless_stopped(next).await.transpose().map_err(Failure::Unreadable)?;
            let Some(piece) = piece.flatten() else { return Ok(after != resumed) };
            let records = piece.records.into_iter().map(Carried::into_record);
            let records = records.filter(|record| !self.leaves_out(record)).collect();
            self.deliver(records, piece.end).await?;
            after = Some(piece.end);
        }
    }
}
