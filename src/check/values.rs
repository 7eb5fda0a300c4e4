//! Encodes and decodes the values of a service. A job wraps them, and has an encoding of its own.

use std::any::{Any, TypeId, type_name};

use lovebird_core::format::codec::CodecError;
use lovebird_core::format::reply::Reply;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::outline::Outline;
use lovebird_feeds::offline;

use super::HasState;
use super::engine::Types;
use crate::jobs::{DiskJob, Job, JobStore};
use crate::services::Model;
use crate::{Data, DiskStateMachine, OnDisk, Service, StateMachine};

pub(super) fn types_of<S: Service>() -> Types {
    Types {
        id: TypeId::of::<S>(),
        name: type_name::<S>(),
        model: S::MODEL,
        is_on_disk: S::IS_ON_DISK,
        described_since: S::DESCRIBED_SINCE,
        check: Values::<S>::check_types,
        proposal: outline::<S, S::Proposal>,
        command: outline::<S, S::Command>,
        reply: outline::<S, S::Reply>,
        query: outline::<S, S::Query>,
        answer: outline::<S, S::Answer>,
        events: S::EVENTS.is_typed().then_some(Values::<S>::read_event),
        state: |state| state,
        new_inputs: None,
    }
}

pub(super) fn types_of_job<S: StateMachine>() -> Types {
    Types {
        id: TypeId::of::<S>(),
        name: type_name::<S>(),
        model: Model::StateMachine,
        is_on_disk: false,
        described_since: Some(1),
        check: Values::<Job<S>>::check_types,
        proposal: outline_inputs::<S::Command>,
        command: outline_inputs::<S::Command>,
        reply: outline::<Job<S>, <Job<S> as Service>::Reply>,
        query: |bytes| outline::<Job<S>, <Job<S> as Service>::Query>(bytes).map(without_wrapper),
        answer: |bytes| outline::<Job<S>, <Job<S> as Service>::Answer>(bytes).map(without_wrapper),
        events: None,
        state: |job| offline::machine_of::<S>(downcast::<Job<S>>(job)),
        new_inputs: Some(|job, command| offline::new_inputs(downcast::<Job<S>>(job), command)),
    }
}

pub(super) fn types_of_job_on_disk<S: DiskStateMachine<Store: JobStore>>() -> Types {
    Types {
        id: TypeId::of::<OnDisk<S>>(),
        name: type_name::<S>(),
        is_on_disk: true,
        state: |view| view,
        new_inputs: Some(|view, command| {
            offline::new_inputs_on_disk(downcast::<<OnDisk<S> as HasState>::State>(view), command)
        }),
        ..types_of_job::<DiskJob<S>>()
    }
}

fn outline<S: Service, T: Data>(bytes: &[u8]) -> Result<Outline, CodecError> {
    Ok(Outline::of(&Values::<S>::decode::<T>(bytes)?))
}

fn outline_inputs<T: Data>(command: &[u8]) -> Result<Outline, CodecError> {
    let mut inputs = Vec::new();
    for input in offline::inputs_of(command)? {
        inputs.push(Outline::of(&offline::decode_value::<T>(&input)?));
    }
    Ok(Outline::List(inputs))
}

fn without_wrapper(message: Outline) -> Outline {
    match message {
        Outline::Tuple(_, mut values) if values.len() == 1 => values.remove(0),
        other => other,
    }
}

pub(super) fn downcast<T: 'static>(state: &dyn Any) -> &T {
    state.downcast_ref().expect("a family's states have the type of its service")
}

pub(super) fn encode_query<S: Service>(
    query: &S::Query,
    version: u32,
    is_job: bool,
) -> Result<Vec<u8>, CodecError> {
    if is_job {
        return offline::encode_query(query).map(Vec::from);
    }
    let bytes = Values::<S>::encode(Values::<S>::at(version), query);
    // Like a client, this takes the newer encoding for a value that bincode cannot hold.
    if Values::<S>::SWITCHES
        && !bytes.as_ref().is_ok_and(|bytes| Values::<S>::decode::<S::Query>(bytes).is_ok())
    {
        return Values::<S>::encode(Values::<S>::NEWEST, query);
    }
    bytes
}

pub(super) fn decode_answer<S: Service>(answer: Reply, is_job: bool) -> Result<S::Answer, CodecError> {
    match answer {
        Reply::Reply(bytes) if is_job => offline::decode_answer(&bytes),
        answer => Values::<S>::decode_reply(answer),
    }
}

pub(super) fn decode_event<S: Service, E: Data>(event: Reply, is_job: bool) -> Result<E, CodecError> {
    match event {
        Reply::Reply(bytes) if is_job => offline::decode_value(&bytes),
        event => Values::<S>::decode_reply(event),
    }
}
