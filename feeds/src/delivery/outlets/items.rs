//! Turns records into the items of a feed. This runs the user's decoding, so it belongs on the feed's thread.

use std::any::Any;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::format::codec::Data;
use lovebird_core::format::reply::replies;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;

use super::{Failure, Input};
use crate::{ItemId, SourceId};

type ReadRecord<T> = fn(RawRecord, &mut dyn FnMut(T)) -> Result<(), String>;
type MapRecord<T> = Arc<dyn Fn(RawRecord, &mut dyn FnMut(T)) -> Result<(), String> + Send + Sync>;
type ReadState<T> = Arc<dyn Fn(u32, &[u8], &mut dyn FnMut(T)) -> std::io::Result<()> + Send + Sync>;

/// Reads the items of a store's view, and encodes them for [`Decoder::with_encoded_state`]. The error is a sentence.
pub(crate) type ReadStore = Arc<dyn Fn(&dyn Any) -> Result<Bytes, String> + Send + Sync>;

pub(crate) struct Decoder<T> {
    pub(crate) reads_events: bool,
    pub(crate) reads_link_replies: bool,
    record: MapRecord<T>,
    state: Option<ReadState<T>>,
}

impl<T> Clone for Decoder<T> {
    fn clone(&self) -> Self {
        Decoder { record: self.record.clone(), state: self.state.clone(), ..*self }
    }
}

impl<T: Data> Decoder<T> {
    pub(crate) fn commands<S: Service>() -> Self {
        let record: ReadRecord<T> = |record, push| {
            Values::<S>::decode(&record.payload)
                .map(push)
                .map_err(|error| format!("cannot decode its command: {error}"))
        };
        Decoder { reads_events: false, reads_link_replies: false, record: Arc::new(record), state: None }
    }

    pub(crate) fn events<S: Service>() -> Self {
        let record: ReadRecord<T> = |record, push| {
            replies(record.events)
                .map(Values::<S>::decode_reply)
                .try_for_each(|event| event.map(&mut *push))
                .map_err(|error| format!("cannot decode its events: {error}"))
        };
        Decoder { reads_events: true, reads_link_replies: false, record: Arc::new(record), state: None }
    }

    /// Makes the decoder take a state that is a batch of encoded items.
    pub(crate) fn with_encoded_state<S: Service>(self) -> Self {
        let read = |_, bytes: &[u8], push: &mut dyn FnMut(T)| {
            let mut items = replies(Bytes::copy_from_slice(bytes)).map(Values::<S>::decode_reply);
            items.try_for_each(|item| item.map(&mut *push)).map_err(std::io::Error::other)
        };
        Decoder { state: Some(Arc::new(read)), ..self }
    }
}

impl<C: Data, R: Data> Decoder<(C, R)> {
    pub(crate) fn link_replies<S: Service>() -> Self {
        let record: ReadRecord<(C, R)> = |record, push| {
            let Some(reply) = replies(record.reply).next().filter(|_| record.is_from_link) else {
                return Ok(());
            };
            let command = Values::<S>::decode(&record.payload);
            let command = command.map_err(|error| format!("cannot decode its command: {error}"))?;
            let reply =
                Values::<S>::decode_reply(reply).map_err(|error| format!("it has no reply: {error}"))?;
            push((command, reply));
            Ok(())
        };
        Decoder { reads_events: true, reads_link_replies: true, record: Arc::new(record), state: None }
    }
}

impl<T: 'static> Decoder<T> {
    fn map<U: 'static>(self, convert: fn(T) -> U) -> Decoder<U> {
        let Decoder { reads_events, reads_link_replies, record: read, state } = self;
        let record: MapRecord<U> =
            Arc::new(move |record, push| read(record, &mut |item| push(convert(item))));
        let state = state.map(|read| -> ReadState<U> {
            Arc::new(move |version, bytes, push| read(version, bytes, &mut |item| push(convert(item))))
        });
        Decoder { reads_events, reads_link_replies, record, state }
    }

    /// See [`Source::decoded_as`](crate::Source::decoded_as).
    pub(crate) fn decoded_as<S: Service, W: Data, U: 'static>(
        self,
        from_log: fn(W) -> U,
        from_item: fn(T) -> U,
    ) -> Decoder<U> {
        let typed = self.map(from_item);
        if typed.reads_link_replies {
            return typed;
        }
        let log =
            if typed.reads_events { Decoder::<W>::events::<S>() } else { Decoder::<W>::commands::<S>() };
        Decoder { record: log.map(from_log).record, ..typed }
    }

    /// See [`Source::link_replies_decoded_as`](crate::Source::link_replies_decoded_as).
    pub(crate) fn link_replies_decoded_as<S: Service, C: Data, R: Data>(
        self,
        convert: fn((C, R)) -> T,
    ) -> Self {
        if !self.reads_link_replies {
            return self;
        }
        Decoder { record: Decoder::<(C, R)>::link_replies::<S>().map(convert).record, ..self }
    }

    pub(crate) fn with_state<S: Service, I: IntoIterator<Item = T>>(
        self,
        items: impl Fn(S::Snapshot) -> I + Send + Sync + 'static,
    ) -> Self {
        let read = move |version, mut bytes: &[u8], push: &mut dyn FnMut(T)| {
            Values::<S>::read_state(version, &mut bytes).map(|state| items(state).into_iter().for_each(push))
        };
        Decoder { state: Some(Arc::new(read)), ..self }
    }

    pub(crate) fn items(&self, source: &SourceId, input: Input) -> Result<Vec<(ItemId, T)>, Failure> {
        let first = ItemId {
            feed: source.digest(&[]) as u32,
            group: source.group(),
            index: 0,
            number: 0,
            term: 0,
            time_ns: 0,
        };
        let mut items = Vec::new();
        let mut push = |id: &mut ItemId, item| {
            items.push((*id, item));
            id.number += 1;
        };
        match (input, &self.state) {
            (Input::Records(records), _) => {
                for record in records {
                    let mut id =
                        ItemId { index: record.index, term: record.term, time_ns: record.time_ns, ..first };
                    // A scan leaves out the rows that were overwritten, so it lists the numbers of the others.
                    let mut numbers = if record.term == 0 && record.time_ns == 0 {
                        record.payload.clone()
                    } else {
                        Bytes::new()
                    };
                    let mut push = |item| {
                        id.number = numbers.try_get_u16().map_or(id.number, u32::from);
                        push(&mut id, item);
                    };
                    (self.record)(record, &mut push).map_err(Failure::Refused)?;
                }
            }
            (Input::State { index, version, bytes }, Some(read)) => {
                let mut id = ItemId { index, ..first };
                let read = read(version, &bytes, &mut |item| push(&mut id, item));
                read.map_err(|error| Failure::Refused(format!("cannot decode the state: {error}")))?;
            }
            (Input::Beginning | Input::Routed { .. }, _) => {}
            (Input::State { .. }, None) => {
                return Err(Failure::Refused(
                    "the feed must begin with a state, but its source no longer calls `starting_with_state` or `starting_with_store`"
                        .to_owned(),
                ));
            }
        }
        Ok(items)
    }
}
