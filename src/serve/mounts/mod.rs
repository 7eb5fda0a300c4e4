//! JSON routes for the topics, tables, jobs and further services of a server.

mod jobs;
mod tables;

use axum::Router;
use axum::routing::{MethodRouter, get, post};

use super::app::{Common, Routing};
use super::{App, Server, batch, events, routes, wait};
use crate::tables::{AnyTable, Table};
use crate::topics::Topic;
use crate::{Data, Keyed, Service, StateMachine};

pub(super) const PAGE_ROWS_MAX: u32 = 1000;

/// A name's route for batches, if it takes commands, comes apart from its other routes.
type Routes = (Router, Option<MethodRouter>);

/// Gets the mount, and the number of its name's groups.
type Build = fn(&Mount, u32, &Common) -> Routes;

/// Gives `router` its state, and pairs it with the route for batches. This is for a topic, table or other service that takes commands.
fn with_batches<G: Service>(router: Router<App<G>>, common: &Common, routing: Routing<G>) -> Routes {
    let app = App::new(common.clone(), routing);
    (router.with_state(app.clone()), Some(batch::route(app)))
}

/// The routes of one name.
pub(super) struct Mount {
    pub(super) name: String,
    /// Such as `/tables/prices`.
    pub(super) path: String,
    build: Build,
    /// The type that the routes expect of the name's groups.
    service: &'static str,
    #[cfg(feature = "schemas")]
    pub(super) kind: Kind,
    /// Whether the name's events have keys.
    #[cfg(feature = "schemas")]
    pub(super) has_waits: bool,
    /// `None` unless the program has described the routes.
    #[cfg(feature = "schemas")]
    pub(super) types: Option<super::openapi::Types>,
}

/// Which routes a name has.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Topic,
    Table,
    Job,
    JobToAll,
    Service,
}

impl Kind {
    pub(super) fn noun(self) -> &'static str {
        match self {
            Kind::Topic => "topic",
            Kind::Table => "table",
            Kind::Job | Kind::JobToAll => "job",
            Kind::Service => "service",
        }
    }
}

/// A name that the program has given to the server.
pub(super) struct Declared {
    pub(super) name: String,
    pub(super) count: u32,
    pub(super) service: &'static str,
}

impl Mount {
    /// The number of the groups. The error is a sentence.
    pub(super) fn count(&self, declared: &[Declared]) -> Result<u32, String> {
        let Mount { name, path, .. } = self;
        let mut of_name = declared.iter().filter(|it| it.name == *name && it.count > 0).peekable();
        let Some(&first) = of_name.peek() else {
            return Err(format!(
                "the routes at {path} need {name:?}: add it with the server's `topic`, `job` or `other_groups`"
            ));
        };
        let found = of_name.find(|it| self.service == it.service);
        found
            .map(|it| it.count)
            .ok_or_else(|| format!("the routes at {path} have another type than {}", first.service))
    }

    pub(super) fn routes(&self, count: u32, common: &Common) -> Routes {
        (self.build)(self, count, common)
    }

    fn below(&self, rest: &str) -> String {
        format!("{}/{rest}", self.path)
    }

    fn routing<G: Service<Proposal: Keyed>>(&self, count: u32) -> Routing<G> {
        Routing::keyed(self.name.clone(), count)
    }

    /// `/commands`, `/queries`, their routes that wait, and `/events`.
    fn standard_routes<G: Service, E: Data>(&self) -> Router<App<G>> {
        Router::new()
            .route(&self.below("commands"), post(routes::command))
            .route(&self.below("queries"), post(routes::query))
            .route(&self.below("events"), get(events::stream::<G, E>))
            .merge(wait::routes(&self.path))
    }
}

impl<S: Service> Server<S> {
    /// Gives a [topic](Server::topic) the routes `POST /topics/NAME`, which appends one item, `POST /topics/NAME/batch`,
    /// which appends many, and `GET /topics/NAME/events`.
    pub fn topic_routes<T: Data + Keyed>(self, name: &str) -> Self {
        self.mount::<Topic<T>>(Kind::Topic, name, |mount, count, common| {
            let router = Router::new()
                .route(&mount.path, post(routes::command))
                .route(&mount.below("events"), get(events::stream::<Topic<T>, ()>));
            with_batches(router, common, mount.routing::<Topic<T>>(count))
        })
    }

    /// Gives a table from [`Server::other_groups`] these routes below `/tables/NAME`: `GET`, `PUT` and `DELETE` for
    /// `/rows/KEY`, `GET /rows`, and `/commands`, `/batch`, `/queries` and `/events`.
    pub fn table_routes<T: AnyTable>(self, name: &str) -> Self {
        self.mount::<T>(Kind::Table, name, |mount, count, common| {
            let routing = mount.routing::<Table<T::Key, T::Value>>(count).with_keyed_queries();
            with_batches(tables::routes(mount), common, routing)
        })
    }

    /// Gives a [job](Server::job) the route `POST /jobs/NAME/queries`. It asks the group of the query's key, in the live
    /// version, and returns its `answer`.
    pub fn job_routes<J: StateMachine<Query: Keyed + Clone>>(self, name: &str) -> Self {
        self.mount::<J>(Kind::Job, name, |mount, _, common| {
            (jobs::routes(mount, common, post(jobs::query::<J>)), None)
        })
    }

    /// Like [`Server::job_routes`], for queries without a key. The route returns the `answers` of all groups.
    pub fn job_routes_to_all<J: StateMachine<Query: Clone>>(self, name: &str) -> Self {
        self.mount::<J>(Kind::JobToAll, name, |mount, _, common| {
            (jobs::routes(mount, common, post(jobs::query_all::<J>)), None)
        })
    }

    /// Gives a service from [`Server::other_groups`] the routes `/commands`, `/batch`, `/queries` and `/events` below
    /// `/services/NAME`. `E` is the type of its events.
    pub fn service_routes<G: Service<Proposal: Keyed, Query: Keyed>, E: Data>(self, name: &str) -> Self {
        self.mount::<G>(Kind::Service, name, |mount, count, common| {
            let routing = mount.routing::<G>(count).with_keyed_queries();
            with_batches(mount.standard_routes::<G, E>(), common, routing)
        })
    }

    fn mount<G: Service>(mut self, kind: Kind, name: &str, build: Build) -> Self {
        let path = format!("/{}s/{name}", kind.noun());
        self.mounts.retain(|earlier| earlier.path != path);
        self.mounts.push(Mount {
            name: name.to_owned(),
            path,
            build,
            service: std::any::type_name::<G>(),
            #[cfg(feature = "schemas")]
            kind,
            #[cfg(feature = "schemas")]
            has_waits: G::EVENTS.is_typed(),
            #[cfg(feature = "schemas")]
            types: None,
        });
        self
    }
}
