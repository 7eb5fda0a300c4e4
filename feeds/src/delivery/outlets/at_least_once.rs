//! Delivers to a function. The checkpoint is the cursor.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::format::position::Position;
use lovebird_core::ports::runtime::Instant;

use super::items::Decoder;
use super::{Failure, Input, Outlet, Pipe, Proposals, Rest, Surroundings};
use crate::delivery::registry::Checkpoint;
use crate::{ItemId, SinkError, SourceId, lock};

/// A batch of single items ends with the record that reaches this time. That limits what a crash repeats, and how long a pause takes.
const BATCH_TIME: Duration = Duration::from_millis(100);

type Delivery = BoxFuture<'static, Result<(), SinkError>>;
type Items<T> = Vec<(ItemId, T)>;

pub(crate) struct AtLeastOnce<T> {
    decoder: Decoder<T>,
    function: Function<T>,
}

enum Function<T> {
    Each(Box<dyn Fn(ItemId, T) -> Delivery + Send + Sync>),
    Batches(Box<dyn Fn(Items<T>) -> Delivery + Send + Sync>),
}

struct FunctionPipe<T> {
    outlet: Arc<AtLeastOnce<T>>,
    lane: Surroundings,
    /// The last item that this pump has delivered singly. So an error does not repeat the earlier items of its batch.
    last: Arc<Mutex<Option<ItemId>>>,
}

impl<T: 'static> AtLeastOnce<T> {
    pub(crate) fn each(
        decoder: Decoder<T>,
        deliver: impl Fn(ItemId, T) -> Delivery + Send + Sync + 'static,
    ) -> Self {
        AtLeastOnce { decoder, function: Function::Each(Box::new(deliver)) }
    }

    pub(crate) fn batches(
        decoder: Decoder<T>,
        deliver: impl Fn(Items<T>) -> Delivery + Send + Sync + 'static,
    ) -> Self {
        AtLeastOnce { decoder, function: Function::Batches(Box::new(deliver)) }
    }

    async fn call(
        &self,
        source: &SourceId,
        input: Input,
        last: &Mutex<Option<ItemId>>,
    ) -> Result<(), Failure> {
        let items = self.decoder.items(source, input)?;
        let deliver = match &self.function {
            Function::Batches(_) if items.is_empty() => return Ok(()),
            Function::Batches(deliver) => return Ok(deliver(items).await?),
            Function::Each(deliver) => deliver,
        };
        let done = *lock(last);
        for (id, item) in items.into_iter().filter(|(id, _)| Some(*id) > done) {
            deliver(id, item).await?;
            *lock(last) = Some(id);
        }
        Ok(())
    }
}

impl<T: Send + 'static> Outlet for AtLeastOnce<T> {
    fn rehearse(&self, source: &SourceId, input: Input, _: u32) -> Result<Proposals, Failure> {
        self.decoder.items(source, input).map(|_| Proposals::new())
    }

    fn open(self: Arc<Self>, lane: Surroundings) -> Box<dyn Pipe> {
        Box::new(FunctionPipe { outlet: self, lane, last: Arc::default() })
    }
}

#[async_trait]
impl<T: Send + 'static> Pipe for FunctionPipe<T> {
    async fn resume(&mut self, checkpoint: Option<Checkpoint>) -> Result<Option<Position>, Failure> {
        Ok(checkpoint.map(|checkpoint| checkpoint.position))
    }

    async fn deliver(&mut self, input: Input, end: Position) -> Result<Option<Rest>, Failure> {
        let (outlet, source, last) = (self.outlet.clone(), self.lane.source.clone(), self.last.clone());
        let delivery = async move {
            let (mut records, began) = match input {
                Input::Records(records) if matches!(outlet.function, Function::Each(_)) => {
                    (records.into_iter(), Instant::now())
                }
                whole => return outlet.call(&source, whole, &last).await.map(|()| None),
            };
            while let Some(record) = records.next() {
                let reached = Position::new(end.log(), record.index, record.time_ns);
                outlet.call(&source, Input::Records(vec![record]), &last).await?;
                if records.len() > 0 && began.until(Instant::now()) > BATCH_TIME {
                    return Ok(Some((reached, records.collect())));
                }
            }
            Ok(None)
        };
        let mut seen = *lock(&self.last);
        let has_advanced = || std::mem::replace(&mut seen, *lock(&self.last)) != seen;
        self.lane.isolation.run_while(delivery.boxed(), has_advanced).await
    }
}
