//! Describes the routes of a server in OpenAPI 3.1.
//!
//! | module | job |
//! |---|---|
//! | `components` | the schemas of Rust types |
//! | `types` | the schemas of one service, with its Rust types erased |
//! | `shared` | the parameters and the errors |
//! | `document` | the operations |
//! | `route` | `GET /openapi.json`, with the part that the caller may use |
//!
//! One call both mounts and describes a name's routes, so the two cannot have different types.

mod components;
mod document;
mod route;
mod shared;
mod types;

use schemars::JsonSchema;
use serde_json::Value;

use super::Server;
use crate::tables::AnyTable;
use crate::topics::Topic;
use crate::{Data, Keyed, Service, StateMachine};
use components::Components;
use document::Document;
pub(super) use route::publish;
use types::Describe;
pub use types::Described;
pub(super) use types::Types;

/// What the program has said about the server's own service.
#[derive(Default)]
pub(super) struct Description {
    /// Set if the server publishes its document.
    types: Option<Types>,
    event: Option<Describe>,
}

impl Description {
    pub(super) fn without_event(self) -> Description {
        Description { event: None, ..self }
    }
}

/// These methods need the feature `schemas`.
impl<S: Service> Server<S> {
    /// Publishes [an OpenAPI document](crate::guide::openapi) at `GET /openapi.json`. Each caller sees the operations
    /// that it may use.
    ///
    /// The events and further names get their types from the methods that begin with `described_`. The document says
    /// of the others that they have any JSON. It leaves out [your own routes](Server::routes).
    ///
    /// # Corner cases
    /// - If the key of a table can be any text or something else, a URL names only the texts. Reach the other rows with `propose` and `query`.
    /// - serde also accepts some JSON that the schemas forbid, such as an array for a struct. The server refuses some that they allow: an
    ///   unknown field, a number that would be rounded, and `1.0` for an integer.
    /// - `services::Proto` has no schema, because its `.proto` file describes it.
    #[doc(alias("swagger"))]
    pub fn openapi(mut self) -> Self
    where
        S: Described,
    {
        self.description.types = Some(Types::of::<S, Value>());
        self
    }

    /// The whole document, without a node. It depends on no flag.
    ///
    /// # Panics
    /// If routes have a name or a type that the server does not have. Such a server does not start either.
    pub fn openapi_document(&self) -> Value
    where
        S: Described,
    {
        if let Some(error) = self.mounts.iter().find_map(|mount| mount.count(&self.declared).err()) {
            panic!("{error}");
        }
        self.document(Types::of::<S, Value>())
    }

    /// Like [`Server::events`], with the type in the [document](Server::openapi).
    pub fn described_events<E: Data + JsonSchema>(self) -> Self {
        let mut server = self.events::<E>();
        server.description.event = Some(Components::event::<E>);
        server
    }

    /// Like [`Server::topic_routes`], with the type in the [document](Server::openapi).
    pub fn described_topic_routes<T: Data + Keyed + JsonSchema>(self, name: &str) -> Self {
        self.topic_routes::<T>(name).describe_last(Types::of::<Topic<T>, ()>())
    }

    /// Like [`Server::table_routes`], with the types in the [document](Server::openapi).
    pub fn described_table_routes<T: AnyTable<Key: JsonSchema, Value: JsonSchema>>(self, name: &str) -> Self {
        self.table_routes::<T>(name).describe_last(Types::of_table::<T::Key, T::Value>())
    }

    /// Like [`Server::job_routes`], with the types in the [document](Server::openapi).
    pub fn described_job_routes<J>(self, name: &str) -> Self
    where
        J: StateMachine<Query: Keyed + Clone + JsonSchema, Answer: JsonSchema>,
    {
        self.job_routes::<J>(name).describe_last(Types::of_queries::<J::Query, J::Answer>())
    }

    /// Like [`Server::job_routes_to_all`], with the types in the [document](Server::openapi).
    pub fn described_job_routes_to_all<J>(self, name: &str) -> Self
    where
        J: StateMachine<Query: Clone + JsonSchema, Answer: JsonSchema>,
    {
        self.job_routes_to_all::<J>(name).describe_last(Types::of_queries::<J::Query, J::Answer>())
    }

    /// Like [`Server::service_routes`], with the types in the [document](Server::openapi).
    pub fn described_service_routes<G, E>(self, name: &str) -> Self
    where
        G: Described<Proposal: Keyed, Query: Keyed>,
        E: Data + JsonSchema,
    {
        self.service_routes::<G, E>(name).describe_last(Types::of::<G, E>())
    }

    fn describe_last(mut self, types: Types) -> Self {
        self.mounts.last_mut().expect("the caller has mounted routes").types = Some(types);
        self
    }

    /// The document, if the program has asked to publish it.
    pub(super) fn published_document(&self) -> Option<Value> {
        let types = self.description.types?;
        for mount in self.mounts.iter().filter(|mount| mount.types.is_none()) {
            tracing::warn!(
                "/openapi.json has no types for {}: put `described_` before the method that adds these routes",
                mount.path
            );
        }
        Some(self.document(types))
    }

    fn document(&self, types: Types) -> Value {
        let event = self.description.event.unwrap_or(Types::UNKNOWN.event);
        let mut document = Document::new(&self.name);
        document.add_own(Types { event, ..types }, self.routing.is_keyed);
        self.mounts.iter().for_each(|mount| document.add_mount(mount));
        document.finish()
    }
}
