//! Delivers into a [`Sink`], which stores the cursor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime::Instant;

use super::items::Decoder;
use super::{Failure, Input, Outlet, Pipe, Proposals, Rest, Surroundings};
use crate::delivery::registry::{Checkpoint, INHERITED_MARK};
use crate::delivery::scan::{Scan, passed};
use crate::{Batch, Cursor, Sink, SourceId, Start};

/// Each batch proves that the sink has stored the one before. If none follows in this time, the cursor is read.
const CHECK_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct ExactlyOnce<T, K> {
    decoder: Decoder<T>,
    sink: K,
    /// Whether the sink is another system, and not the view of this node.
    is_external: bool,
}

struct SinkPipe<T, K> {
    outlet: Arc<ExactlyOnce<T, K>>,
    lane: Surroundings,
    /// What the sink has, as far as this pump knows.
    stored: Option<Cursor>,
    /// Whether the lane continues one that a reshape has split. Its first batch is then no beginning.
    is_inherited: bool,
    /// Whether a delivery has been seen to store its cursor, since the last time that the sink went back.
    is_proven: bool,
    next_check: Option<Instant>,
    /// The cursor at which the sink has failed to verify its store. The pump does not resume there until it succeeds.
    unverified: Option<Cursor>,
    /// Empty unless the sink needs it.
    cluster: Arc<str>,
}

impl<T, K> ExactlyOnce<T, K> {
    pub(crate) fn new(decoder: Decoder<T>, sink: K) -> Self {
        ExactlyOnce { decoder, sink, is_external: true }
    }

    pub(crate) fn of_view(decoder: Decoder<T>, sink: K) -> Self {
        ExactlyOnce { decoder, sink, is_external: false }
    }
}

impl<T: Send + 'static, K: Sink<T>> Outlet for ExactlyOnce<T, K> {
    fn rehearse(&self, source: &SourceId, input: Input, _: u32) -> Result<Proposals, Failure> {
        self.decoder.items(source, input).map(|_| Proposals::new())
    }

    fn has_cursor(self: Arc<Self>, source: SourceId) -> BoxFuture<'static, Result<bool, Failure>> {
        async move { Ok(self.sink.cursor(&source).await?.is_some()) }.boxed()
    }

    fn open(self: Arc<Self>, lane: Surroundings) -> Box<dyn Pipe> {
        Box::new(SinkPipe {
            outlet: self,
            lane,
            stored: None,
            is_inherited: false,
            is_proven: false,
            next_check: None,
            unverified: None,
            cluster: "".into(),
        })
    }
}

impl<T: Send + 'static, K: Sink<T>> SinkPipe<T, K> {
    async fn read_cursor(&mut self) -> Result<(), Failure> {
        let (outlet, source) = (self.outlet.clone(), self.lane.source.clone());
        let before = self.position().map(passed);
        self.stored =
            self.lane.isolation.run(async move { Ok(outlet.sink.cursor(&source).await?) }.boxed()).await?;
        self.next_check = K::CHECK_INTERVAL.map(|interval| Instant::now() + interval.max(CHECK_DELAY));
        let now = self.position().map(passed);
        let is_reset = self.stored.is_some_and(|cursor| cursor.epoch > self.lane.epoch);
        if self.outlet.is_external && now < before && !is_reset {
            self.is_proven = false;
            return Err(Failure::Unreadable(format!(
                "the sink has gone back from record {} to {}: it has lost a transaction that it had acknowledged",
                before.unwrap_or(0),
                now.unwrap_or(0)
            )));
        }
        Ok(())
    }

    /// Fails unless the sink has the cursor that this pump expects.
    async fn confirm(&mut self) -> Result<(), Failure> {
        let expected = self.stored;
        self.read_cursor().await?;
        if self.stored == expected { Ok(()) } else { Err(Failure::Moved) }
    }

    /// Lets the sink check that its store has what the cursor says.
    async fn verify(&mut self) -> Result<(), Failure> {
        let Some(cursor) = self.stored.filter(|cursor| cursor.epoch == self.lane.epoch) else {
            return Ok(());
        };
        let outlet = self.outlet.clone();
        let batch = self.empty_batch(cursor);
        self.unverified = Some(cursor);
        let verification = async move { Ok(outlet.sink.verify(batch).await?) };
        self.lane.isolation.run(verification.boxed()).await.map_err(Failure::without_blame)?;
        self.unverified = None;
        Ok(())
    }

    async fn cluster_name(&mut self) -> Result<Arc<str>, String> {
        let first = self.lane.place.groups(crate::FIRST).await?.client(0)?;
        Ok(first.replica_status().await?.cluster.name.into())
    }

    fn empty_batch(&self, cursor: Cursor) -> Batch<T> {
        Batch {
            source: self.lane.source.clone(),
            group_count: self.lane.group_count,
            cluster: self.cluster.clone(),
            after: self.stored,
            cursor,
            is_beginning: false,
            follows_gap: false,
            items: Vec::new(),
            has_advanced: Arc::default(),
        }
    }

    fn position(&self) -> Option<Position> {
        self.stored.filter(|cursor| cursor.epoch == self.lane.epoch).map(Cursor::position)
    }
}

#[async_trait]
impl<T: Send + 'static, K: Sink<T>> Pipe for SinkPipe<T, K> {
    async fn resume(&mut self, checkpoint: Option<Checkpoint>) -> Result<Option<Position>, Failure> {
        self.read_cursor().await?;
        if self.stored.is_some_and(|cursor| cursor.epoch > self.lane.epoch) {
            return Err(Failure::Lost(
                "the sink has a cursor from a reset that this cluster does not know, as after a restore"
                    .to_owned(),
            ));
        }
        if K::NEEDS_CLUSTER_NAME && self.cluster.is_empty() {
            self.cluster = self.cluster_name().await.map_err(Failure::Unreadable)?;
        }
        if self.unverified.is_some() && self.unverified == self.stored {
            self.verify().await?;
        }
        self.is_inherited = checkpoint.is_some_and(|checkpoint| checkpoint.mark == INHERITED_MARK);
        let passed = checkpoint.filter(|checkpoint| checkpoint.mark == self.mark());
        Ok(passed.map(|checkpoint| checkpoint.position).or(self.position()))
    }

    async fn deliver(&mut self, input: Input, end: Position) -> Result<Option<Rest>, Failure> {
        let outlet = self.outlet.clone();
        let cursor = Cursor { epoch: self.lane.epoch, position: end };
        let is_first_of_epoch = self.position().is_none() && !self.is_inherited;
        let follows_gap = is_first_of_epoch && self.stored.is_some() && self.lane.start == Start::Now;
        let is_beginning = (is_first_of_epoch && !follows_gap) || !matches!(input, Input::Records(_));
        let mut batch = Batch { is_beginning, follows_gap, ..self.empty_batch(cursor) };
        let has_advanced = batch.has_advanced.clone();
        let delivery = async move {
            batch.items = outlet.decoder.items(&batch.source, input)?;
            Ok(outlet.sink.deliver(batch).await?)
        };
        self.lane
            .isolation
            .run_while(delivery.boxed(), || has_advanced.swap(false, Ordering::Relaxed))
            .await?;
        self.stored = Some(cursor);
        self.next_check = Some(Instant::now() + CHECK_DELAY);
        if self.outlet.is_external && !self.is_proven {
            self.confirm().await.map_err(Failure::without_blame)?;
            self.is_proven = true;
        }
        Ok(None)
    }

    async fn check_if_due(&mut self) -> Result<Option<Duration>, Failure> {
        if !self.outlet.is_external || self.stored.is_none() {
            return Ok(None);
        }
        if self.next_check.is_some_and(|at| Instant::now() >= at) {
            self.confirm().await?;
            if K::CHECK_INTERVAL.is_some() {
                self.verify().await?;
            }
        }
        Ok(self.next_check.map(|at| Instant::now().until(at)))
    }

    fn mark(&self) -> u64 {
        let in_scan = |position| Scan::of(position).map_or(0, |scan| !scan.after);
        let without_cursor = if self.is_inherited { INHERITED_MARK } else { 0 };
        self.position().map_or(without_cursor, |position| (position.digest() ^ in_scan(position)).max(1))
    }
}
