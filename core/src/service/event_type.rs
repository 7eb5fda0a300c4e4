//! The type of a service's events, and their keys.

use std::fmt;

use super::Service;
use super::encoding::Values;
use super::outline::Outline;
use super::panics::contain;
use crate::format::codec::{Bincode, CodecError, Data, cbor};

/// An event that says which keys it concerns. Callers [wait](crate::client::Client::wait) on a key, and a reader can take
/// [only the events of one key](crate::client::subscription::EventReader::of_key).
///
/// ```
/// # use lovebird_core::service::event_type::Event;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Released(String);
///
/// impl Event for Released {
///     fn keys(&self) -> Vec<String> {
///         vec![self.0.clone()]
///     }
/// }
/// ```
pub trait Event: Data {
    /// The keys of all answers that this event may have changed. A key too many only costs a query.
    ///
    /// Nodes and readers call this on the async runtime, never in `apply`. Keys are not stored, so a new build may change them. After a
    /// panic, all waiters query again.
    fn keys(&self) -> Vec<String>;
}

/// Names the type of a service's events: `const EVENTS: Events = Events::of::<LockEvent>();`
#[derive(Clone, Copy)]
pub struct Events(Option<Read>);

/// Finds the keys of an encoded event, which may be self-describing. If it gets an outline, it also sets that.
type Read = fn(&[u8], bool, Option<&mut Outline>) -> Result<Vec<String>, CodecError>;

impl Events {
    /// The service may emit any type, and nobody can wait on it.
    pub const UNTYPED: Events = Events(None);

    /// All events of the service have the type `E`.
    pub const fn of<E: Event>() -> Events {
        Events(Some(keys_of::<E>))
    }

    /// Whether these events have a type.
    pub const fn is_typed(&self) -> bool {
        self.0.is_some()
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").field("is_typed", &self.is_typed()).finish()
    }
}

/// Finds the keys of an encoded event. Fails if the event has another type, or if the user's code panics.
#[doc(hidden)]
pub type KeysOfEvent = fn(&[u8]) -> Result<Vec<String>, CodecError>;

/// The reason why nobody can wait on a service.
pub(crate) const UNTYPED: &str = "nobody can wait on this service, because its events have no keys: implement `lovebird::Event` for their \
     type, and add `const EVENTS: Events = Events::of::<YourEvent>();` to the service";

impl<S: Service> Values<S> {
    /// `None` if the service's events have no type.
    pub const KEYS_OF_EVENT: Option<KeysOfEvent> =
        if S::EVENTS.is_typed() { Some(Self::keys_of_event) } else { None };

    fn keys_of_event(event: &[u8]) -> Result<Vec<String>, CodecError> {
        let Events(Some(keys_of)) = S::EVENTS else { return Err(CodecError::new(UNTYPED.to_owned())) };
        contain(|| keys_of(event, Self::DESCRIBES, None))
            .unwrap_or_else(|panic| Err(CodecError::new(format!("`Event::keys` panicked: {panic}"))))
    }

    /// For the plain check: an event as the type in `EVENTS` reads it, and its keys. A panic of the user's code passes through.
    pub fn read_event(event: &[u8]) -> Result<(Outline, Vec<String>), CodecError> {
        let Events(Some(keys_of)) = S::EVENTS else { return Err(CodecError::new(UNTYPED.to_owned())) };
        let mut outline = Outline::Name("");
        let keys = keys_of(event, Self::DESCRIBES, Some(&mut outline))?;
        Ok((outline, keys))
    }
}

fn keys_of<E: Event>(
    event: &[u8],
    may_be_described: bool,
    outline: Option<&mut Outline>,
) -> Result<Vec<String>, CodecError> {
    let decoded: Result<E, _> = match event.strip_prefix(&cbor::MARK).filter(|_| may_be_described) {
        // An array of bytes in bincode may begin like the mark.
        Some(marked) => cbor::decode(marked, false)
            .map(|(_, event)| event)
            .or_else(|error| Bincode::decode_response(event).map_err(|_| error)),
        None => Bincode::decode_response(event),
    };
    let event = decoded?;
    if let Some(outline) = outline {
        *outline = Outline::of(&event);
    }
    Ok(event.keys())
}
