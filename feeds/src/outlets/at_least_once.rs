//! Delivers to a function. The checkpoint is the cursor.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::format::position::Position;

use super::items::Decoder;
use super::{Failure, Input, Outlet, Pipe, Surroundings};
use crate::registry::Checkpoint;
use crate::{ItemId, SinkError, lock};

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

impl<T> AtLeastOnce<T> {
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
}

impl<T: Send + 'static> Outlet for AtLeastOnce<T> {
    fn open(self: Arc<Self>, lane: Surroundings) -> Box<dyn Pipe> {
        Box::new(FunctionPipe { outlet: self, lane, last: Arc::default() })
    }
}

#[async_trait]
impl<T: Send + 'static> Pipe for FunctionPipe<T> {
    async fn resume(&mut self, checkpoint: Option<Checkpoint>) -> Result<Option<Position>, Failure> {
        Ok(checkpoint.map(|checkpoint| checkpoint.position))
    }

    async fn deliver(&mut self, input: Input, _: Position) -> Result<(), Failure> {
        let (outlet, source, last) = (self.outlet.clone(), self.lane.source.clone(), self.last.clone());
        let delivery = async move {
            let items = outlet.decoder.items(&source, input)?;
            let deliver = match &outlet.function {
                Function::Batches(_) if items.is_empty() => return Ok(()),
                Function::Batches(deliver) => return Ok(deliver(items).await?),
                Function::Each(deliver) => deliver,
            };
            let done = *lock(&last);
            for (id, item) in items.into_iter().filter(|(id, _)| Some(*id) > done) {
                deliver(id, item).await?;
                *lock(&last) = Some(id);
            }
            Ok(())
        };
        let mut seen = *lock(&self.last);
        let has_advanced = || std::mem::replace(&mut seen, *lock(&self.last)) != seen;
        self.lane.isolation.run_while(delivery.boxed(), has_advanced).await
    }

    fn delivers_singly(&self) -> bool {
        matches!(self.outlet.function, Function::Each(_))
    }
}
