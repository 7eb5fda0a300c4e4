//! A digest of a sequence of records. It shows a lost, repeated or reordered record, and costs one multiplication for each.

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

use crate::load::Value;
use crate::service::Put;
use crate::system::Outcome;

const FNV_PRIME: u64 = 0x100_0000_01b3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) records: u64,
    digest: u64,
}

impl Tally {
    /// Counts a record that has arrived.
    pub(crate) fn add(&mut self, put: &Put) {
        self.extend([Value(put.value.first_chunk().map_or(0, |number| u64::from_le_bytes(*number)))]);
    }

    /// Counts the records with these values.
    pub(crate) fn extend(&mut self, values: impl IntoIterator<Item = Value>) {
        for Value(number) in values {
            self.records += 1;
            self.digest = (self.digest ^ number).wrapping_mul(FNV_PRIME);
        }
    }

    /// Fails unless exactly the acknowledged records have arrived, in their order.
    pub(crate) fn check(self, acknowledged: Tally) -> Outcome<()> {
        if self == acknowledged {
            return Ok(());
        }
        Err(format!("records were lost, repeated or reordered: got {self:?}, wrote {acknowledged:?}").into())
    }
}

impl StateMachine for Tally {
    type Command = Put;
    type Reply = ();
    type Query = ();
    type Answer = Tally;
    type Snapshot = Tally;

    fn apply(&mut self, _: &Context, put: Put) {
        self.add(&put);
    }

    fn query(&self, _: &Context, (): ()) -> Tally {
        *self
    }

    fn snapshot(&self, _version: u32) -> Tally {
        *self
    }

    fn restore(&mut self, _version: u32, tally: Tally) {
        *self = tally;
    }
}
