//! The measured service. Like the other systems, the service stores values by key.

use bytes::Bytes;
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

/// Stores a value under a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Put {
    pub(crate) key: u32,
    pub(crate) value: Bytes,
}

/// The highest possible key. Callers count their keys from 0.
const KEY_MAX: u32 = 1 << 20;

/// A write to this key makes `apply` panic.
pub(crate) const FAILING_KEY: u32 = KEY_MAX + 1;

/// The values by key, and some extra data that makes snapshots large.
#[derive(Clone, Debug, Default)]
pub(crate) struct Values {
    /// A vector, because the benchmark must not measure the cost of a search tree.
    values: Vec<Option<Bytes>>,
    ballast: Vec<Bytes>,
}

impl Values {
    /// A state without values. It contains only the extra data `ballast`.
    pub(crate) fn new(ballast: Vec<Bytes>) -> Self {
        Values { values: Vec::new(), ballast }
    }
}

impl StateMachine for Values {
    type Command = Put;
    type Reply = ();
    type Query = u32;
    type Answer = Option<Bytes>;
    type Snapshot = (Vec<Option<Bytes>>, Vec<Bytes>);

    fn apply(&mut self, _: &Context, Put { key, value }: Put) {
        if key > KEY_MAX {
            assert!(key != FAILING_KEY, "this command is meant to fail");
            return;
        }
        let place = key as usize;
        if place >= self.values.len() {
            self.values.resize(place + 1, None);
        }
        self.values[place] = Some(value);
    }

    fn query(&self, _: &Context, key: u32) -> Option<Bytes> {
        self.values.get(key as usize).cloned().flatten()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        (self.values.clone(), self.ballast.clone())
    }

    fn restore(&mut self, _version: u32, (values, ballast): Self::Snapshot) {
        (self.values, self.ballast) = (values, ballast);
    }
}
