//! The kinds of delivery, behind one interface that knows no user's type.

mod at_least_once;
mod exactly_once;
pub(crate) mod items;
pub(crate) mod link;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::error::SubscribeError;
use lovebird_core::format::era::Fork;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime::watch;

use crate::contracts::sink_failure::Advice;
use crate::delivery::isolation::Isolation;
use crate::delivery::place::Place;
use crate::delivery::registry::Checkpoint;
use crate::{CursorMoved, SinkError, SinkFailure, SourceId, Start};
pub(crate) use at_least_once::AtLeastOnce;
pub(crate) use exactly_once::ExactlyOnce;
pub(crate) use link::Link;

/// Encoded proposals, each with the number of its group.
pub type Proposals = Vec<(u32, Vec<u8>)>;

/// The destination of a feed.
pub(crate) trait Outlet: Any + Send + Sync {
    fn open(self: Arc<Self>, lane: Surroundings) -> Box<dyn Pipe>;

    /// Decodes a batch, but delivers nothing. A link returns what it would propose to so many groups.
    fn rehearse(&self, _source: &SourceId, _input: Input, _groups: u32) -> Result<Proposals, Failure> {
        Ok(Proposals::new())
    }

    /// Whether a sink has a cursor for this source, which may be that of another feed. Run the future on the feed's thread.
    fn has_cursor(self: Arc<Self>, _source: SourceId) -> BoxFuture<'static, Result<bool, Failure>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Whether the destination is a part of the cluster, and stores the whole cursor. A backup then has that cursor.
    fn has_cursor_in_cluster(&self) -> bool {
        false
    }

    /// Whether the destination stops answering while it waits before a record that it cannot take.
    fn stalls_at_bad_record(&self) -> bool {
        false
    }

    /// Tells an operator that the feed is lost, and what the command `reset` would do.
    fn describe_loss(&self, reason: &str, reset: &str) -> String {
        format!(
            "the feed is lost: {reason}; {reset} (or `state`) begins it again, and gives up the records that it has not delivered. \
             After a restore or a rescue, `--from fork` keeps those that were written since, and so does \
             `--from first` if the whole log is newer"
        )
    }
}

/// What a pipe needs to know.
pub(crate) struct Surroundings {
    pub(crate) source: SourceId,
    /// The number of groups that the source has.
    pub(crate) group_count: u32,
    pub(crate) epoch: u64,
    /// Where that epoch begins.
    pub(crate) start: Start,
    pub(crate) place: Arc<Place>,
    pub(crate) isolation: Arc<Isolation>,
    /// Turns true when the pump should end.
    pub(crate) stop: watch::Receiver<bool>,
}

/// The destination of one pump.
#[async_trait]
pub(crate) trait Pipe: Send {
    /// Finds the position after which the deliveries continue. `None` stands for the beginning. Called first, and after each failure.
    async fn resume(&mut self, checkpoint: Option<Checkpoint>) -> Result<Option<Position>, Failure>;

    /// The log index of the last record from which the destination has something, if a checkpoint may lag behind that. Before
    /// [`Pipe::check_after_restore`], the pipe then gets the records from the checkpoint up to there, in [`Pipe::retrace`].
    async fn reach_after_restore(&mut self) -> Result<Option<u64>, Failure> {
        Ok(None)
    }

    /// Finds out how much of these records the destination has. Delivers nothing.
    async fn retrace(&mut self, _: Input) -> Result<(), Failure> {
        Ok(())
    }

    /// Called before the first delivery from the log, if the source was restored since the position that [`Pipe::resume`] has returned.
    async fn check_after_restore(&mut self, _: Fork) -> Result<(), Failure> {
        Ok(())
    }

    /// Delivers everything up to `end`, unless it returns a rest. A state has no rest.
    async fn deliver(&mut self, input: Input, end: Position) -> Result<Option<Rest>, Failure>;

    /// Now and then, checks that the destination still has what it has taken. Returns the time until the next check.
    async fn check_if_due(&mut self) -> Result<Option<Duration>, Failure> {
        Ok(None)
    }

    /// If this is set, the pipe also gets batches without items, and an empty one when the log has been quiet for this time.
    fn quiet_max(&self) -> Option<Duration> {
        None
    }

    /// The position from which the pipe would resume, after it has taken everything up to `delivered`.
    fn settled(&self, delivered: Position) -> Position {
        delivered
    }

    /// Describes what the destination has got so far. [`Pipe::resume`] compares it with what the destination says.
    fn mark(&self) -> u64 {
        0
    }
}

/// The position that a delivery has reached, and the records after it.
pub(crate) type Rest = (Position, Vec<RawRecord>);

/// What a batch is made of.
#[derive(Clone)]
pub(crate) enum Input {
    Records(Vec<RawRecord>),
    State {
        index: u64,
        version: u32,
        bytes: Bytes,
    },
    /// Comes before the rows of a table, and has no items.
    Beginning,
    /// The commands with which a link begins, all from the state at this log index.
    Routed {
        index: u64,
        commands: Proposals,
    },
}

/// Why a pump must begin again. The texts are sentences.
pub(crate) enum Failure {
    /// Another pump was faster.
    Moved,
    /// The destination has not taken the batch, or does not answer.
    Refused(String),
    /// The same, if the destination has said why.
    Explained(Advice, String),
    /// Too many calls of this pump have not returned. Its last error stands.
    Blocked,
    /// The source cannot be read now, or the destination was not called. No record is to blame.
    Unreadable(String),
    /// The feed cannot continue without a gap or a repeat.
    Lost(String),
}

impl Failure {
    /// For a call that the destination has not got any record with.
    fn without_blame(self) -> Failure {
        match self {
            Failure::Refused(text) | Failure::Explained(_, text) => Failure::Unreadable(text),
            other => other,
        }
    }
}

impl From<SubscribeError> for Failure {
    fn from(error: SubscribeError) -> Failure {
        match error {
            SubscribeError::Purged { next, first } => {
                Failure::Lost(format!("it needs record {next}, but the log now begins with {first}"))
            }
            SubscribeError::OtherCluster { next } => Failure::Lost(format!(
                "its cursor after record {} belongs to another log: the source was restored, rescued or created anew, or another \
                 cluster uses the same sink",
                next - 1
            )),
            error => Failure::Unreadable(error.to_string()),
        }
    }
}

impl From<SinkError> for Failure {
    fn from(error: SinkError) -> Failure {
        if error.is::<CursorMoved>() {
            return Failure::Moved;
        }
        let mut text = error.to_string();
        for cause in
            std::iter::successors(error.source(), |cause| cause.source()).take(8).map(ToString::to_string)
        {
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        let first: &(dyn std::error::Error + 'static) = &*error;
        let mut causes = std::iter::successors(Some(first), |cause| cause.source()).take(8);
        match causes.find_map(|cause| cause.downcast_ref::<SinkFailure>()) {
            Some(failure) => Failure::Explained(failure.advice, text),
            None => Failure::Refused(text),
        }
    }
}
