//! Lets a reader distinguish a table's row that was set to `null` from one that was deleted.
//!
//! The serde form of a [`Change`] has the value `null` for both. It cannot gain a field, because logs with a self-describing encoding
//! store it. So only the stream of events adds one.

use std::any::type_name;

use lovebird_core::format::codec::{Bincode, Codec};
use serde::de::IgnoredAny;
use serde::{Serialize, Serializer};

use crate::tables::Change;

/// An event in a stream.
pub(super) struct Shown<E>(pub(super) E);

#[derive(Serialize)]
struct ChangeToNull<'a, E> {
    #[serde(flatten)]
    change: &'a E,
    exists: bool,
}

impl<E: Serialize> Serialize for Shown<E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Shown(event) = self;
        if is_change::<E>() && shows_null(event) && has_value(event) {
            ChangeToNull { change: event, exists: true }.serialize(serializer)
        } else {
            event.serialize(serializer)
        }
    }
}

/// Whether `E` is a `Change`. This compares names, because `Server::events` takes any type, and a `TypeId` cannot ignore a type's
/// parameters.
pub(super) fn is_change<E>() -> bool {
    type_name::<E>().split('<').next() == type_name::<Change<(), ()>>().split('<').next()
}

/// Whether the JSON of a change has the value `null`. Besides `None` and `()`, this holds for NaN and the infinities.
fn shows_null(change: &impl Serialize) -> bool {
    serde_json::to_string(change).is_ok_and(|json| json.ends_with(r#","value":null}"#))
}

/// Whether a change has a value, and so is no deletion. In bincode, its key and value describe themselves, so they can be skipped without
/// their types.
fn has_value(change: &impl Serialize) -> bool {
    Bincode::encode(change)
        .and_then(|bytes| Bincode::decode::<Change<IgnoredAny, IgnoredAny>>(&bytes))
        .is_ok_and(|change| change.value.is_some())
}
