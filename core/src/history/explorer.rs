//! Moves a replay to any log index, from the nearest place.
//!
//! A replay can only go forward. So shortly before its target, the explorer leaves a copy behind: the *anchor*. An earlier neighbour of
//! the target is then only a few records away from the anchor.

use std::sync::Arc;
use std::time::Duration;

use super::jobs::Job;
use super::replay::{Replay, ReplayError, Source};
use crate::format::output::RawOutput;
use crate::planted::{self, Bug};
use crate::ports::runtime::TimeLimit;

/// The anchor lies this many records before the target. The simulator has short logs.
const NEIGHBOURS: u64 = if cfg!(madsim) { 8 } else { 1024 };

/// A job pauses after this time, so that its caller can report progress or give up.
const SLICE_TIME: Duration = Duration::from_millis(50);

/// A job also pauses after this many records. In the simulator, no time passes during a job.
const SLICE_RECORDS_MAX: u32 = if cfg!(madsim) { 32 } else { 1 << 20 };

/// A job begins again this many times if the node deletes what it is reading.
const RETRIES_MAX: u32 = 3;

/// Says whether somebody may soon ask for an earlier neighbour.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Visit {
    Look,
    PassThrough,
}

/// The replays of one thread, for one group.
pub(crate) struct Explorer {
    pub(super) source: Arc<Source>,
    /// Maximum size of the encoded states of both replays.
    bytes_max: u64,
    head: Option<Replay>,
    anchor: Option<Replay>,
    limit: TimeLimit,
    records: u32,
    retries: u32,
}

impl Explorer {
    pub(super) fn new(source: Arc<Source>, bytes_max: u64) -> Self {
        let limit = TimeLimit::new(SLICE_TIME);
        Explorer { source, bytes_max, head: None, anchor: None, limit, records: 0, retries: 0 }
    }

    /// The log index of the replay.
    pub(super) fn index(&self) -> Option<u64> {
        self.head.as_ref().map(Replay::index)
    }

    /// The number of records from the nearest warm replay to `target`.
    pub(super) fn distance(&self, target: u64) -> Option<u64> {
        [&self.head, &self.anchor]
            .into_iter()
            .flatten()
            .filter_map(|replay| target.checked_sub(replay.index()))
            .min()
    }

    /// Runs one slice of a job. Returns `None` if the job is not done.
    pub(super) fn work<T>(&mut self, job: &mut Job<T>) -> Result<Option<T>, ReplayError> {
        (self.limit, self.records) = (TimeLimit::new(SLICE_TIME), 0);
        let result = job(self);
        if matches!(result, Err(ReplayError::Interrupted | ReplayError::Failed { .. })) {
            self.discard();
        }
        match result {
            Err(ReplayError::Interrupted) if self.retries < RETRIES_MAX => {
                crate::sometimes!("a replay begins again, because its node has deleted its next entry");
                self.retries += 1;
                Ok(None)
            }
            Ok(None) => Ok(None),
            result => {
                self.retries = 0;
                result
            }
        }
    }

    /// Drops the replays. After an error, their states are unknown.
    pub(super) fn discard(&mut self) {
        (self.head, self.anchor) = (None, None);
    }

    /// Whether the job should pause. A slice always applies at least one record.
    pub(super) fn must_pause(&mut self) -> bool {
        self.records > 0 && (self.records >= SLICE_RECORDS_MAX || self.limit.is_over())
    }

    /// Moves towards the state at `target`. Returns `false` if the job should pause first.
    pub(super) fn seek(&mut self, target: u64, visit: Visit) -> Result<bool, ReplayError> {
        let bases = self.source.past.bases();
        if target < self.source.past.outputs_after() {
            return Err(ReplayError::NotKept);
        }
        let place = bases.iter().rposition(|base| base.index <= target).ok_or(ReplayError::NotKept)?;
        let base = bases[place];
        let state_bytes = bases[place..].iter().take(2).map(|base| base.state_bytes).max().unwrap_or(0);
        ReplayError::check_size(state_bytes, self.bytes_max)?;
        if planted::is(Bug::ReplayStaysAhead) && visit == Visit::Look && self.index() > Some(target) {
            return Ok(true);
        }
        let is_near = |replay: &Replay| {
            (base.index.min(target.saturating_sub(NEIGHBOURS))..=target).contains(&replay.index())
        };
        if !self.head.as_ref().is_some_and(is_near) {
            // The old state goes first, so that at most two exist.
            self.head = None;
            self.anchor.take_if(|anchor| !is_near(anchor));
            crate::sometimes!(self.anchor.is_some(), "a replay goes back to its anchor");
            let fork = self.anchor.as_ref().and_then(|anchor| anchor.fork(&self.source));
            self.head = Some(fork.map_or_else(|| Replay::begin(&self.source, base), Ok)?);
        }
        let mut wants_anchor = visit == Visit::Look && state_bytes <= self.bytes_max / 2;
        while let Some(index) = self.index().filter(|index| *index < target) {
            if self.must_pause() {
                return Ok(false);
            }
            if wants_anchor && target - index <= NEIGHBOURS {
                wants_anchor = false;
                self.anchor.take_if(|anchor| {
                    target.checked_sub(anchor.index()).is_none_or(|gap| gap > 2 * NEIGHBOURS)
                });
                if self.anchor.is_none() {
                    self.anchor = self.replay().fork(&self.source);
                }
            }
            self.records = self.records.saturating_add(1);
            self.head.as_mut().expect("it has an index").pass(&self.source)?;
        }
        Ok(true)
    }

    /// The replay. Call [`Explorer::seek`] first.
    pub(super) fn replay(&self) -> &Replay {
        self.head.as_ref().expect("a job seeks first")
    }

    /// Applies the next record, and passes its output to `look`. Call [`Explorer::seek`] first.
    pub(super) fn step<T>(&mut self, look: impl FnOnce(RawOutput<&[u8]>) -> T) -> Result<T, ReplayError> {
        self.records = self.records.saturating_add(1);
        self.head.as_mut().expect("a job seeks first").step(&self.source, look)
    }
}
