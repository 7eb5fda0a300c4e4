//! Calls a connector and the user's function on the source's own thread, and hides their types.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use lovebird_core::format::codec::{Data, from_cbor, is_same_cbor, to_cbor};
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use tokio::sync::Mutex;

use super::completion::{Completion, Edit, Next};
use super::staging::{Advance, Commands};
use super::{Connector, Lost, SourceError};
use crate::delivery::isolation::Isolation;
use crate::delivery::outlets::Failure;
use crate::delivery::outlets::link::encode;
use crate::streams::time::nanos_of;

const POSITION_BYTES_MAX: usize = 512 << 10;

/// The commands of a batch must fit into one record, together with its position.
pub(super) const BATCH_BYTES_MAX: usize = 15 << 20;

/// Beyond this size, the memory of a command or a batch counts for more than its time.
pub(super) const LARGE_BYTES: usize = 2 << 20;

/// The remedy for an item that is too large.
const KEEP_LESS: &str =
    "Deploy a program that keeps less of it, or correct it in the outside system and reset the source";

pub(super) type MakeReader = Arc<dyn Fn() -> Box<dyn AnyConnector> + Send + Sync>;
type Map<T> = Arc<dyn Fn(T, &mut Output) -> Result<(), String> + Send + Sync>;

/// What some items do to the target.
pub(super) struct Output {
    /// The number of the target's groups.
    pub(super) groups: u32,
    /// Whether a table loses all its rows before the commands.
    pub(super) clears_table: bool,
    /// The position before the truncate, if the connector names it.
    pub(super) before_clearing: Option<Bytes>,
    pub(super) commands: Commands,
    /// A batch with incomplete updates has these in place of `commands`.
    pub(super) edits: Vec<Edit>,
}

/// The result of one read.
pub(super) struct Read {
    pub(super) found: Found,
    /// Whether all rows of the outside system have come by the end of this read.
    pub(super) is_after_copy: bool,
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
    pub(super) fn new(groups: u32) -> Output {
        Output {
            groups,
            clears_table: false,
            before_clearing: None,
            commands: Commands::new(),
            edits: Vec::new(),
        }
    }

    pub(super) fn push<G: Service>(&mut self, group: u32, command: &G::Proposal) -> Result<(), String> {
        let command =
            encode::<G>(Values::<G>::NEWEST, command).map_err(|reason| format!("{reason}. {KEEP_LESS}"))?;
        self.commands.push((group, without_spare_room(command)));
        Ok(())
    }

    pub(super) fn clear_table(&mut self) {
        self.clears_table = true;
        self.commands.clear();
        self.edits.clear();
    }

    /// Most batches need no stored row. Their edits are commands already.
    fn skip_needless_completion(&mut self) {
        if self.edits.iter().any(|edit| edit.needed_row().is_some()) {
            return;
        }
        for edit in self.edits.drain(..) {
            if let Edit::Write(write) = edit {
                self.commands.push((write.group, write.command));
            }
        }
    }
}

#[async_trait]
pub(super) trait AnyConnector: Send {
    async fn read(&mut self, after: Option<Bytes>, groups: u32) -> Result<Read, SourceError>;
    async fn release(&mut self, last: Bytes) -> Result<(), SourceError>;
    fn announce_reset(&self, groups: u32) -> Result<Commands, SourceError>;
}

struct Typed<C: Connector> {
    connector: C,
    map: Map<C::Item>,
}

pub(super) fn erase<C: Connector>(make: Arc<dyn Fn() -> C + Send + Sync>, map: Map<C::Item>) -> MakeReader {
    Arc::new(move || Box::new(Typed { connector: make(), map: map.clone() }))
}

pub(super) fn encode_position<P: Data>(position: &P) -> Result<Bytes, String> {
    let position = to_cbor(position).map_err(|error| error.0)?;
    if position.len() > POSITION_BYTES_MAX {
        return Err(format!("a position may have {POSITION_BYTES_MAX} bytes, not {}", position.len()));
    }
    from_cbor::<P>(&position)
        .map_err(|error| format!("the connector's position cannot be read back: {error}"))?;
    Ok(position.into())
}

pub(super) fn decode_position<P: Data>(position: &[u8]) -> Result<P, String> {
    from_cbor(position).map_err(|error| {
        format!(
            "the stored position does not fit this connector ({error}): deploy the earlier one, or choose a new name"
        )
    })
}

/// Begins an error with the name of the item that has caused it, if the connector knows one.
pub(super) fn blame(item: Option<&str>, error: String) -> String {
    match item {
        Some(item) => format!("the source stops at {item}: {error}"),
        None => error,
    }
}

/// A buffer doubles as it grows, and a batch is held for long.
pub(super) fn without_spare_room(mut buffer: Vec<u8>) -> Bytes {
    if buffer.len() > LARGE_BYTES {
        buffer.shrink_to_fit();
    }
    buffer.into()
}

pub(super) fn bytes_of(commands: &[(u32, Bytes)]) -> usize {
    commands.iter().map(|(_, command)| command.len()).sum()
}

impl<C: Connector> Typed<C> {
    /// `name` names an item by its index.
    fn output_of(
        &self,
        items: Vec<C::Item>,
        groups: u32,
        name: impl Fn(usize) -> Option<String>,
    ) -> Result<Output, String> {
        let mut output = Output::new(groups);
        // The size of the commands of one item, and its index.
        let mut largest = (0, 0);
        for (index, item) in items.into_iter().enumerate() {
            let earlier_commands = output.commands.len();
            let earlier_edits = output.edits.len();
            (self.map)(item, &mut output).map_err(|error| blame(name(index).as_deref(), error))?;
            largest =
                largest.max((bytes_of(output.commands.get(earlier_commands..).unwrap_or_default()), index));
            // An update is completed later, without the connector.
            if let Some(Edit::Patch { update, .. }) = output.edits.get_mut(earlier_edits) {
                update.set_name(name(index));
            }
        }
        output.skip_needless_completion();
        let bytes = bytes_of(&output.commands);
        if bytes > BATCH_BYTES_MAX {
            let error = format!(
                "the commands of one batch may have {BATCH_BYTES_MAX} bytes, not {bytes}. {KEEP_LESS}"
            );
            return Err(blame(name(largest.1).as_deref(), error));
        }
        Ok(output)
    }
}

#[async_trait]
impl<C: Connector> AnyConnector for Typed<C> {
    async fn read(&mut self, after: Option<Bytes>, groups: u32) -> Result<Read, SourceError> {
        let typed = after.as_deref().map(decode_position).transpose()?;
        let Some(changes) = self.connector.read(typed).await? else {
            return Ok(Read { found: Found::Nothing, is_after_copy: true, batch: None });
        };
        let found = match (changes.items.is_empty(), changes.has_more) {
            (false, _) => Found::Items,
            (true, false) => Found::Nothing,
            (true, true) => Found::NothingYet,
        };

        let is_after_copy = changes.is_after_copy || found == Found::Nothing;

        let position = encode_position(&changes.position)?;
        if after.is_some_and(|after| is_same_cbor(&after, &position)) {
            if changes.items.is_empty() {
                return Ok(Read { found, is_after_copy, batch: None });
            }
            return Err(
                "the connector has returned items without a new position, so they would repeat".into()
            );
        }

        let output = self.output_of(changes.items, groups, |index| self.connector.name_item(index))?;
        let advance =
            Advance::To { position, time_ns: changes.time.map(nanos_of), is_idle: found == Found::Nothing };
        Ok(Read { found, is_after_copy, batch: Some((output, advance)) })
    }

    async fn release(&mut self, last: Bytes) -> Result<(), SourceError> {
        let last = decode_position(&last)?;
        match self.connector.release(last).await {
            Err(error) if error.is::<Lost>() => Ok(()),
            released => released,
        }
    }

    fn announce_reset(&self, groups: u32) -> Result<Commands, SourceError> {
        Ok(self.output_of(Vec::from_iter(C::reset_item()), groups, |_| None)?.commands)
    }
}

/// One connector.
pub(super) struct Reader<'a> {
    connector: Arc<Mutex<Box<dyn AnyConnector>>>,
    isolation: &'a Isolation,
    asks_for_copy: AtomicBool,
}

impl<'a> Reader<'a> {
    pub(super) async fn new(make: MakeReader, isolation: &'a Isolation) -> Result<Reader<'a>, Failure> {
        let connector = isolation.run(async move { Ok(make()) }.boxed()).await?;
        Ok(Reader { connector: Arc::new(Mutex::new(connector)), isolation, asks_for_copy: false.into() })
    }

    pub(super) async fn read(&self, after: Option<Bytes>, groups: u32) -> Result<Read, Failure> {
        let mut connector = self.connector.clone().lock_owned().await;
        self.call(async move { connector.read(after, groups).await }).await
    }

    pub(super) async fn release(&self, last: Bytes) -> Result<(), Failure> {
        let mut connector = self.connector.clone().lock_owned().await;
        self.call(async move { connector.release(last).await }).await
    }

    pub(super) async fn announce_reset(&self, groups: u32) -> Result<Commands, Failure> {
        let connector = self.connector.clone().lock_owned().await;
        self.call(async move { connector.announce_reset(groups) }).await
    }

    pub(super) async fn complete(&self, completion: &mut Completion) -> Result<Next, Failure> {
        let mut moved = std::mem::take(completion);
        let (next, moved) = self.call(async move { Ok((moved.advance()?, moved)) }).await?;
        *completion = moved;
        Ok(next)
    }

    /// Whether a call has failed with [`Lost::with_fresh_copy`].
    pub(super) fn asks_for_copy(&self) -> bool {
        self.asks_for_copy.load(Ordering::Relaxed)
    }

    async fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, SourceError>> + Send + 'static,
    ) -> Result<T, Failure> {
        // Even the text of an error comes from the connector's code, so it is made on the connector's thread.
        let call = call.map(|result| match result {
            Ok(value) => Ok(Ok(value)),
            Err(error) => error.downcast::<Lost>().map(Err).map_err(Failure::from),
        });
        self.isolation.run(call.boxed()).await?.map_err(|lost| {
            self.asks_for_copy.store(lost.asks_for_copy, Ordering::Relaxed);
            Failure::Lost(lost.to_string())
        })
    }
}
