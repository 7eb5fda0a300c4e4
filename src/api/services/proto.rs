//! Protobuf messages as the values of a service.

use std::fmt::{self, Debug};
use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use lovebird_core::service::text::is_for_report;
use prost::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::fields::Value;
use crate::Keyed;

/// A message of [prost] 0.14 as a command, a reply, a query, an answer, an event or a snapshot. This needs the feature
/// `protobuf`.
///
/// ```
/// use lovebird::services::Proto;
/// use lovebird::{Context, StateMachine};
///
/// // Usually, prost generates this from a `.proto` file.
/// #[derive(Clone, prost::Message)]
/// struct Money {
///     #[prost(uint64, tag = "1")]
///     cents: u64,
/// }
///
/// struct Account(Money);
///
/// impl StateMachine for Account {
///     type Command = Proto<Money>;
///     type Reply = ();
///     type Query = ();
///     type Answer = Proto<Money>;
///     type Snapshot = Proto<Money>;
///
///     fn apply(&mut self, context: &Context, deposit: Proto<Money>) {
///         self.0.cents = self.0.cents.saturating_add(deposit.cents);
///         context.emit(&deposit);
///     }
///
///     fn query(&self, _: &Context, (): ()) -> Proto<Money> { Proto(self.0.clone()) }
///     fn snapshot(&self, _: u32) -> Proto<Money> { Proto(self.0.clone()) }
///     fn restore(&mut self, _: u32, Proto(balance): Proto<Money>) { self.0 = balance }
/// }
/// ```
///
/// In each [`Encoding`](crate::Encoding), the value is a byte string with the encoded message. It can be a part of any
/// serde type. For shards, implement [`Keyed`] for the message. For [`EVENTS`](crate::StateMachine::EVENTS), put it into a struct of your own with
/// `#[serde(transparent)]`.
///
/// The plain check, the simulator and the history show and compare the fields that the message's `Debug` shows. The
/// JSON of `serve` has the encoded bytes, and so has a query on a command line: `b"\x08\x05"`.
///
/// # Maps
///
/// **Set `btree_map` to `"."` in your build script.** By default, prost makes a `HashMap` of each map, and encodes it in
/// another order on each node. That is harmless in a command or a query, unless `apply` depends on the order. But the
/// audit compares the bytes of replies and events, and with `audit_states_every` those of snapshots. It then warns of
/// a divergence, and may stop a healthy replica. The plain check compares values, and accepts any order of a map.
///
/// # New fields
///
/// A later build reads old logs and snapshots if you follow protobuf's own rules. But **an older build drops the fields
/// that it does not know**, and reads an unknown case of a `oneof` as `None`. The log keeps them, so old and new replicas
/// would apply different commands. Increase [`VERSION`](crate::StateMachine::VERSION), and return it from
/// [`version_needed`](crate::StateMachine::version_needed) for a command that sets a new field. Leave the new fields of
/// replies, events and snapshots empty until that version is in force.
/// [`Workload::previous`](crate::check::Workload::previous) tests this.
///
/// # Limits
///
/// A message is encoded and decoded in one piece. So prefer a `BTreeMap<_, Proto<_>>` to one message for a large
/// snapshot. Within a message, prost allows 100 levels of nesting, and does not limit the memory of the decoded value.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proto<M>(pub M);

impl<M: Message + Debug> Serialize for Proto<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if is_for_report::<S>() {
            return Value::of(&self.0).serialize(serializer);
        }
        serializer.serialize_bytes(&self.0.encode_to_vec())
    }
}

impl<'de, M: Message + Default> Deserialize<'de> for Proto<M> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Bytes::deserialize(deserializer)?;
        // From a slice, prost copies each field. Otherwise one small field could keep a whole snapshot in memory.
        M::decode(&bytes[..]).map(Proto).map_err(de::Error::custom)
    }
}

impl<M: Keyed> Keyed for Proto<M> {
    fn key(&self) -> &[u8] {
        self.0.key()
    }

    fn spans_groups(&self, count: u32) -> bool {
        self.0.spans_groups(count)
    }
}

impl<M> From<M> for Proto<M> {
    fn from(message: M) -> Self {
        Proto(message)
    }
}

impl<M> Deref for Proto<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}

impl<M> DerefMut for Proto<M> {
    fn deref_mut(&mut self) -> &mut M {
        &mut self.0
    }
}

impl<M: Debug> Debug for Proto<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
