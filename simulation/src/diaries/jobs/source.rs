//! A source that brings the numbers 0, 1, 2, … into a topic. Its outside system forgets what the cluster has confirmed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_feeds::sources::{Changes, Connector, Lost, SourceError, SourceFeed, connect};

use crate::feeds::Outside;
use crate::lock;
use crate::mixed::scene::Broken;

pub(super) const IMPORTS: &str = "imports";
pub(super) const IMPORT_GROUPS: u32 = 2;

const READ_TIME: Duration = Duration::from_millis(150);
const BATCH_MAX: u64 = 6;

#[derive(Clone)]
pub(super) struct Numbers {
    outside: Outside,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The number after the highest one that a connector has got.
    end: u64,
    forgotten: u64,
    is_closed: bool,
}

impl Numbers {
    pub(super) fn new(outside: Outside) -> Numbers {
        Numbers { outside, state: Arc::default() }
    }

    pub(super) fn source(&self) -> SourceFeed {
        let numbers = self.clone();
        connect("numbers", move || numbers.clone()).into_topic(IMPORTS, |number| Some(number.to_string()))
    }

    /// Adds no further numbers, and checks that these groups of the topic have each one once and in order.
    pub(super) fn close_and_check(&self, groups: &[Vec<u64>]) -> Result<(), Broken> {
        let mut state = lock(&self.state);
        state.is_closed = true;
        let mut all = groups.concat();
        all.sort_unstable();
        if all.into_iter().eq(0..state.end) && groups.iter().all(|numbers| numbers.is_sorted()) {
            return Ok(());
        }
        Err(format!("the source has read {} numbers, but its topic has {groups:?}", state.end).into())
    }
}

impl Connector for Numbers {
    type Item = u64;
    type Position = u64;

    async fn read(&mut self, after: Option<u64>) -> Result<Option<Changes<u64, u64>>, SourceError> {
        let start = after.unwrap_or(0);
        let wanted_end = start + 1 + runtime::random_u64() % BATCH_MAX;
        let state = self.state.clone();
        let reading = self.outside.call(async move {
            runtime::sleep(READ_TIME).await;
            let mut state = lock(&state);
            if start < state.forgotten {
                return Err(Lost::new("the numbers are forgotten").into());
            }
            state.forgotten = start;
            if !state.is_closed {
                state.end = state.end.max(wanted_end);
            }
            let end = state.end.min(wanted_end);
            Ok((start < end).then(|| Changes::new((start..end).collect(), end)))
        });
        reading.await
    }
}
