//! An applied record, as the workload's own check sees it.

use lovebird_core::format::codec::Data;
use lovebird_core::service::context::Context;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::outline::Outline;

use super::{CommandOf, ReplyOf, Workload};

/// An applied command or wake, as [`Workload::check_record`] gets it.
pub struct RecordInput<'a, W: Workload + ?Sized> {
    /// The state after the record.
    pub machine: &'a W::Machine,
    /// The record's context, with its log index and log time.
    pub context: &'a Context,
    /// The command. `None` for a wake.
    pub command: Option<&'a CommandOf<W>>,
    /// The reply. `None` for a wake.
    pub reply: Option<&'a ReplyOf<W>>,
    /// The bytes and the outline of each event.
    pub(crate) events: &'a [(Vec<u8>, Outline)],
}

impl<W: Workload + ?Sized> RecordInput<'_, W> {
    /// The events that the record has emitted, in order.
    ///
    /// # Errors
    /// A sentence that names an event which does not have the type `E`.
    pub fn events<E: Data>(&self) -> Result<Vec<E>, String> {
        let decode = |(bytes, event): &(Vec<u8>, Outline)| {
            Values::<W::Machine>::decode(bytes).map_err(|error| {
                format!("the event {event:?} is no `{}`: {error}", std::any::type_name::<E>())
            })
        };
        self.events.iter().map(decode).collect()
    }
}
