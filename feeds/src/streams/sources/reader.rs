//! Calls a connector and the user's function on the source's own thread, and hides their types.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use lovebird_core::format::codec::{Data, from_cbor, is_same_cbor, to_cbor};
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use tokio::sync::Mutex;

use super::staging::{Advance, Commands};
use super::{Connector, Lost, SourceError};
use crate::delivery::isolation::Isolation;
use crate::delivery::outlets::Failure;
use crate::delivery::outlets::link::encode;
use crate::streams::time::nanos_of;

const POSITION_BYTES_MAX: usize = 512 << 10;

pub(super) type MakeReader = Arc<dyn Fn() -> Box<dyn AnyConnector> + Send + Sync>;
type Map<T> = Arc<dyn Fn(T, &mut Output) -> Result<(), String> + Send + Sync>;

/// What some items do to the target.
pub(super) struct Output {
    /// The number of the target's groups.
    pub(super) groups: u32,
    /// Whether a table loses all its rows before the commands.
    pub(super) clears_table: bool,
    pub(super) commands: Commands,
}

/// The result of one read.
pub(super) struct Read {
    pub(super) found: Found,
    /// `None` if the position has not moved.
    pub(super) batch: Option<(Output, Advance)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Items,
    /// The outside system has nothing new.
    Nothing,
    /// The connector needs more time.
    NothingYet,
}

impl Output {
    fn new(groups: u32) -> Output {
        Output { groups, clears_table: false, commands: Commands::new() }
    }

    pub(super) fn push<G: Service>(&mut self, group: u32, command: &G::Proposal) -> Result<(), String> {
        self.commands.push((group, encode::<G>(Values::<G>::NEWEST, command)?.into()));
        Ok(())
    }

    pub(super) fn clear_table(&mut self) {
        self.clears_table = true;
        self.commands.clear();
    }
}

#[async_trait]
pub(super) trait AnyConnector: Send {
    async fn read(&mut self, after: Option<Bytes>, groups: u32) -> Result<Read, SourceError>;
    async fn release(&mut self, last: Bytes) -> Result<(), SourceError>;
    fn announce_reset(&self, groups: u32) -> Result<Output, SourceError>;
}

struct Typed<C: Connector> {
    connector: C,
    map: Map<C::Item>,
}

pub(super) fn erase<C: Connector>(make: Arc<dyn Fn() -> C + Send + Sync>, map: Map<C::Item>) -> MakeReader {
    Arc::new(move || Box::new(Typed { connector: make(), map: map.clone() }))
}

fn decode<P: Data>(position: &[u8]) -> Result<P, String> {
    from_cbor(position).map_err(|error| {
        format!(
            "the stored position does not fit this connector ({error}): deploy the earlier one, or choose a new name"
        )
    })
}

#[async_trait]
impl<C: Connector> AnyConnector for Typed<C> {
    async fn read(&mut self, after: Option<Bytes>, groups: u32) -> Result<Read, SourceError> {
        let typed = after.as_deref().map(decode).transpose()?;
        let Some(changes) = self.connector.read(typed).await? else {
            return Ok(Read { found: Found::Nothing, batch: None });
        };
        let found = match (changes.items.is_empty(), changes.has_more) {
            (false, _) => Found::Items,
            (true, false) => Found::Nothing,
            (true, true) => Found::NothingYet,
        };

        let position = to_cbor(&changes.position)?;
        if position.len() > POSITION_BYTES_MAX {
            return Err(
                format!("a position may have {POSITION_BYTES_MAX} bytes, not {}", position.len()).into()
            );
        }
        from_cbor::<C::Position>(&position)
            .map_err(|error| format!("the connector's position cannot be read back: {error}"))?;
        if after.is_some_and(|after| is_same_cbor(&after, &position)) {
            if changes.items.is_empty() {
                return Ok(Read { found, batch: None });
            }
            return Err(
                "the connector has returned items without a new position, so they would repeat".into()
            );
        }

        let mut output = Output::new(groups);
        for item in changes.items {
            (self.map)(item, &mut output)?;
        }
        let advance = Advance::To {
            position: position.into(),
            time_ns: changes.time.map(nanos_of),
            is_idle: found == Found::Nothing,
        };
        Ok(Read { found, batch: Some((output, advance)) })
    }

    async fn release(&mut self, last: Bytes) -> Result<(), SourceError> {
        let last = decode(&last)?;
        match self.connector.release(last).await {
            Err(error) if error.is::<Lost>() => Ok(()),
            released => released,
        }
    }

    fn announce_reset(&self, groups: u32) -> Result<Output, SourceError> {
        let mut output = Output::new(groups);
        if let Some(item) = C::reset_item() {
            (self.map)(item, &mut output)?;
        }
        Ok(output)
    }
}

/// One connector.
pub(super) struct Reader<'a> {
    connector: Arc<Mutex<Box<dyn AnyConnector>>>,
    isolation: &'a Isolation,
}

impl<'a> Reader<'a> {
    pub(super) async fn new(make: MakeReader, isolation: &'a Isolation) -> Result<Reader<'a>, Failure> {
        let connector = isolation.run(async move { Ok(make()) }.boxed()).await?;
        Ok(Reader { connector: Arc::new(Mutex::new(connector)), isolation })
    }

    pub(super) async fn read(&self, after: Option<Bytes>, groups: u32) -> Result<Read, Failure> {
        let mut connector = self.connector.clone().lock_owned().await;
        self.call(async move { connector.read(after, groups).await }).await
    }

    pub(super) async fn release(&self, last: Bytes) -> Result<(), Failure> {
        let mut connector = self.connector.clone().lock_owned().await;
        self.call(async move { connector.release(last).await }).await
    }

    pub(super) async fn announce_reset(&self, groups: u32) -> Result<Output, Failure> {
        let connector = self.connector.clone().lock_owned().await;
        self.call(async move { connector.announce_reset(groups) }).await
    }

    async fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, SourceError>> + Send + 'static,
    ) -> Result<T, Failure> {
        let failure = |error: SourceError| match error.downcast::<Lost>() {
            Ok(lost) => Failure::Lost(lost.to_string()),
            Err(other) => other.into(),
        };
        self.isolation.run(call.map(move |result| result.map_err(failure)).boxed()).await
    }
}
