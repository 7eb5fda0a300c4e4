//! Turns the records of a lane into the inputs of a job's groups. This runs the user's code, so it belongs on the feed's thread.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use lovebird_core::client::{Keyed, group_of_command};
use lovebird_core::service::state_machine::StateMachine;

use super::machine::{Stamped, pack};
use super::nanos_of;
use super::progress::Clock;
use crate::delivery::outlets::items::Decoder;
use crate::delivery::outlets::{Failure, Input};
use crate::{ItemId, SourceId};

/// A batch, sorted by the job's groups.
pub(super) struct Routed {
    pub(super) inputs: Vec<Vec<Stamped<Bytes>>>,
    /// The highest version of the service that the inputs need.
    pub(super) version: u32,
    /// The lane's clock before the batch, with the log index 0, and after each of its items.
    pub(super) clocks: Vec<(u64, Clock)>,
}

impl Routed {
    pub(super) fn clock_at(&self, index: u64) -> Clock {
        self.clocks[self.clocks.partition_point(|(at, _)| *at <= index) - 1].1
    }
}

/// Adds the inputs of a batch. The number is the allowed lateness in nanoseconds.
pub(super) type Route = Arc<dyn Fn(&SourceId, Input, u64, &mut Routed) -> Result<(), Failure> + Send + Sync>;

/// `time` returns the event time of an item, or `None` for a table.
pub(super) fn route<S: StateMachine<Command: Keyed>, T: 'static, I: IntoIterator<Item = S::Command>>(
    decoder: Decoder<T>,
    time: impl Fn(ItemId, &T) -> Option<SystemTime> + Send + Sync + 'static,
    map: impl Fn(ItemId, T) -> I + Send + Sync + 'static,
) -> Route {
    Arc::new(move |source, input, lateness_ns, Routed { inputs, version, clocks }| {
        let mut clock = clocks[0].1;
        for (id, item) in decoder.items(source, input)? {
            if let Some(time) = time(id, &item) {
                // One producer with a wrong clock must not close the windows of the future.
                clock.watermark =
                    clock.watermark.max(nanos_of(time).min(id.time_ns).saturating_sub(lateness_ns));
                clock.behind = Some(id.time_ns.saturating_sub(clock.watermark));
                clocks.push((id.index, clock));
            }
            for command in map(id, item) {
                let packed = pack(&command)
                    .map_err(|error| Failure::Refused(format!("a command cannot be encoded: {error}")))?;
                let group = group_of_command(&command, inputs.len() as u32)
                    .map_err(|error| Failure::Refused(error.to_string()))?;
                inputs[group as usize].push((id.index, clock.watermark, packed));
                *version = S::version_needed(&command).max(*version);
            }
        }
        Ok(())
    })
}
