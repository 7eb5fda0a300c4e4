//! Lets a program's feed read a simulated log, where the simulator has wrapped the commands and the states.

use std::sync::Arc;

use bytes::Bytes;

use crate::Feed;
use crate::delivery::outlets::Input;

impl Feed {
    /// The name of the source's groups.
    #[doc(hidden)]
    pub fn source(&self) -> &str {
        &self.definition.source
    }

    /// Passes each encoded command through `command`, and each state with its version through `state`.
    #[doc(hidden)]
    pub fn unwrapping(self, command: fn(&Bytes) -> Bytes, state: fn(u32, &Bytes) -> (u32, Bytes)) -> Feed {
        // A scan needs queries, which the simulator has wrapped, too.
        assert!(
            self.rows.is_none(),
            "the feed {} cannot read `tables::changes` of a workload: read the table's `events`",
            self.name
        );
        let adapt = move |mut input| {
            match &mut input {
                Input::Records(records) => {
                    records.iter_mut().for_each(|it| it.payload = command(&it.payload))
                }
                Input::State { version, bytes, .. } => (*version, *bytes) = state(*version, bytes),
                Input::Beginning | Input::Routed { .. } => {}
            }
            input
        };
        Feed { adapt: Arc::new(adapt), ..self }
    }
}
