//! A whole server for a service, with JSON over HTTP. It needs the feature `serve`. [The guide](crate::guide::server) has its routes,
//! and shows how to add your own.
//!
//! ```no_run
//! # use lovebird::services::NoService as Seats;
//! fn main() -> std::process::ExitCode {
//!     lovebird::serve::main(Seats::default)
//! }
//! ```
//!
//! | command line | runs |
//! |---|---|
//! | nothing | three nodes on this machine |
//! | `node FLAGS`, or variables such as `LOVEBIRD_DATA` | one node. `node --help` lists the flags |
//! | `reshape FLAGS` | a [reshape](crate::guide::growing) of a running cluster into this program's store and groups |
//! | `history` | the [debugger](crate::history) |
//!
//! SIGTERM and Ctrl-C stop a node cleanly, and SIGHUP reloads its certificates. `RUST_LOG` chooses what it logs. It
//! refuses to start with a type that its [encoding](crate::Encoding) cannot hold.

mod command_line;
mod variables;
mod mistakes;
mod inherited;
mod flags;
mod failed_records;
mod discovery;
mod init;
mod launcher;
mod node;
mod reshape;
mod console;
mod signals;
mod output;
mod listener;
mod places;
mod seats;
mod stay;
mod crowd;
mod refusals;
mod removal;
mod usage;
mod failing_connections;
mod access;
mod origins;
mod budget;
mod body;
mod call;
mod app;
mod json;
mod parameters;
mod routes;
mod wait;
mod batch;
mod mounts;
mod events;
mod events_of_key;
mod changes;
#[cfg(feature = "schemas")]
mod openapi;
mod logging;
pub mod kafka;

use std::io::Write;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::routing::{MethodRouter, get};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use lovebird_core::service::encoding::Values;
use lovebird_kafka::Port;

pub use crate::embed::Failure;
use crate::feeds::Feed;
use crate::history::Debugger;
use crate::jobs::JobVersion;
use crate::security::Tenants;
use crate::shards::Group;
use crate::topics::{Retention, Topic};
use crate::{Data, Keyed, Node, NodeBuilder, Service, StateMachine};
pub use app::App;
use app::Routing;
pub use batch::Imported;
pub use body::ImportTurn;
pub use call::Call;
pub use command_line::CommandLine;
use command_line::Mode;
pub use console::Lines;
use mounts::{Declared, Mount};
#[cfg(feature = "schemas")]
pub use openapi::Described;
pub use parameters::Parameters;
pub use wait::Wait;
#[doc(no_inline)]
pub use {axum, clap};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;
type Setting<S> = Box<dyn FnOnce(NodeBuilder<S>) -> NodeBuilder<S>>;
type Task<S> = Box<dyn FnOnce(App<S>) -> BoxFuture<'static, ()>>;

/// The whole `main` of a server. Short for `Server::new(make).main()`.
pub fn main<S: Service>(make: impl Fn() -> S + Send + Sync + 'static) -> ExitCode {
    Server::new(make).main()
}

/// Configures a server and runs it.
#[must_use = "nothing runs before `main`"]
pub struct Server<S: Service> {
    make: Arc<dyn Fn() -> S + Send + Sync>,
    name: String,
    routing: Routing<S>,
    settings: Vec<Setting<S>>,
    /// The further names that the cluster creates.
    other_names: Vec<String>,
    routes: Router<App<S>>,
    /// Whether callers reach the service only through `routes`.
    is_hidden: bool,
    /// Whether each tenant reaches `routes`. Only a hidden service has this.
    has_open_routes: bool,
    tasks: Vec<Task<S>>,
    query_paths: Vec<&'static str>,
    probe_paths: Vec<&'static str>,
    declared: Vec<Declared>,
    mounts: Vec<Mount>,
    events: MethodRouter<App<S>>,
    #[cfg(feature = "schemas")]
    description: openapi::Description,
    kafka_events: Option<kafka::AddEvents>,
    kafka_key: Option<kafka::KeyOf<S::Command>>,
    kafka_topics: Vec<Box<dyn FnOnce(Port) -> Port>>,
    debugger: Option<Debugger>,
    /// The name of the service's own Kafka topic, if it is not that of its groups.
    kafka_name: Option<&'static str>,
    /// What the launcher suggests. `URL` stands for a node.
    suggestions: &'static [&'static str],
}

impl<S: Service> Server<S> {
    /// `make` creates the service, as for [`NodeBuilder::new`].
    pub fn new(make: impl Fn() -> S + Send + Sync + 'static) -> Self {
        let make = Arc::new(make);
        let path = std::any::type_name::<S>()
            .split('<')
            .skip(S::IS_ON_DISK.into())
            .find(|path| !path.ends_with("::Primary"));
        let name = path.and_then(|path| path.trim_end_matches('>').rsplit(':').next()).unwrap_or("service");
        Server {
            make: make.clone(),
            name: name.to_lowercase(),
            routing: Routing::default(),
            settings: Vec::new(),
            other_names: Vec::new(),
            routes: Router::new(),
            is_hidden: false,
            has_open_routes: false,
            tasks: Vec::new(),
            query_paths: Vec::new(),
            probe_paths: Vec::new(),
            declared: Vec::new(),
            mounts: Vec::new(),
            events: get(events::stream::<S, events::Untyped>),
            #[cfg(feature = "schemas")]
            description: openapi::Description::default(),
            kafka_events: Values::<S>::DESCRIBES.then_some(kafka::add_events::<S, events::Untyped>),
            kafka_key: None,
            kafka_topics: Vec::new(),
            debugger: Some(Debugger::new(move || make())),
            kafka_name: None,
            suggestions: &[
                "curl -d 'A COMMAND IN JSON' URL/commands",
                "curl -d 'A QUERY IN JSON' URL/queries",
                "curl -N URL/events",
            ],
        }
    }

    /// Sets the default of `--cluster`. Otherwise it is the name of the service's type, in lower case. Data belongs to its cluster's name,
    /// so call this before you rename the type.
    pub fn name(self, name: impl Into<String>) -> Self {
        Server { name: name.into(), ..self }
    }

    /// Splits the service into `count` [groups](crate::guide::groups), or as many as `--groups` says. With 0, only that flag splits it.
    pub fn groups(mut self, name: impl Into<String>, count: u32) -> Self
    where
        S::Proposal: Keyed,
        S::Query: Keyed,
    {
        self.routing = Routing::keyed(name.into(), count).with_keyed_queries();
        self
    }

    /// Adds the groups of another service, for example as the target of a link. Your routes reach them with [`Node::lazy_groups`].
    pub fn other_groups<G: Service>(
        mut self,
        name: impl Into<String>,
        count: u32,
        make: impl Fn(&Group) -> G + Clone + Send + Sync + 'static,
    ) -> Self {
        let name = name.into();
        self.declared.push(Declared { name: name.clone(), count, service: std::any::type_name::<G>() });
        self.other_names.extend((count > 0).then(|| name.clone()));
        self.debugger = self.debugger.map(|debugger| debugger.groups(&name, make.clone()));
        // The name may once have been that of this server's own service.
        self.node(move |builder| builder.spare_keys(&name).groups(name, count, make))
    }

    /// Adds a [topic](NodeBuilder::topic). With `--kafka`, Kafka's clients can read it.
    pub fn topic<T: Data + Keyed>(self, name: impl Into<String>, count: u32, retention: Retention) -> Self {
        let name = name.into();
        self.other_groups(&name, count, |_| Topic::<T>::default())
            .kafka(kafka::commands::<Topic<T>>(&name).keyed())
            .node(move |builder| builder.retention(name, retention))
    }

    /// Adds one version of a [job](NodeBuilder::job).
    pub fn job<J: StateMachine>(mut self, version: JobVersion<J>) -> Self {
        let (name, count, make) = version.groups();
        self.declared.push(Declared {
            name: version.job_name().to_owned(),
            count,
            service: std::any::type_name::<J>(),
        });
        self.debugger = self.debugger.map(|debugger| debugger.groups(&name, make));
        self.other_names.push(name);
        self.node(|builder| builder.job(version))
    }

    /// Shows a further log as a topic on the [port of `--kafka`](crate::guide::kafka), or replaces one of the same name.
    pub fn kafka<T: Data>(mut self, messages: kafka::Messages<T>) -> Self {
        self.kafka_topics.push(Box::new(|port| port.topic(messages)));
        self
    }

    /// Also shows these topics on the port of `--kafka`. The program may change them at any time.
    pub fn live_kafka_topics(mut self, topics: kafka::LiveTopics) -> Self {
        self.kafka_topics.push(Box::new(|port| port.live_topics(topics)));
        self
    }

    /// Names the type of the service's events, for `GET /events` and `--kafka`. You need this with bincode, and for events with bytes, with
    /// integers beyond 64 bits, or with maps whose keys are no texts.
    pub fn events<E: Data>(self) -> Self {
        Server {
            events: get(events::stream::<S, E>),
            #[cfg(feature = "schemas")]
            description: self.description.without_event(),
            kafka_events: Some(kafka::add_events::<S, E>),
            ..self
        }
    }

    /// Adds a [feed](NodeBuilder::feed).
    pub fn feed(self, feed: Feed) -> Self {
        self.node(|builder| builder.feed(feed))
    }

    /// Adds a [source](NodeBuilder::source).
    pub fn source(self, source: crate::sources::SourceFeed) -> Self {
        self.node(|builder| builder.source(source))
    }

    /// See [`NodeBuilder::recommended`]. The flag `--recommended` does the same.
    pub fn recommended(self) -> Self {
        self.node(NodeBuilder::recommended)
    }

    /// See [`NodeBuilder::refuse_changed_types`].
    pub fn refuse_changed_types(self) -> Self {
        self.node(NodeBuilder::refuse_changed_types)
    }

    /// See [`NodeBuilder::risk_misreading_data`].
    pub fn risk_misreading_data(self) -> Self {
        self.node(NodeBuilder::risk_misreading_data)
    }

    /// See [`NodeBuilder::idempotency_keys`]. The flag `--key-expiry-ms` overrides the expiry, but does not change the budget.
    pub fn idempotency_keys(self, per_second: u64, expiry: std::time::Duration) -> Self {
        self.node(move |builder| builder.idempotency_keys(per_second, expiry))
    }

    /// See [`NodeBuilder::fast_failover`].
    pub fn fast_failover(self) -> Self {
        self.node(NodeBuilder::fast_failover)
    }

    /// Changes any setting of the node, after the flags, and within its runtime. [Your rules](NodeBuilder::authorize) also guard the HTTP
    /// port.
    pub fn node(mut self, change: impl FnOnce(NodeBuilder<S>) -> NodeBuilder<S> + 'static) -> Self {
        self.settings.push(Box::new(change));
        self
    }

    /// Adds routes with other paths than the server's own. Their handlers can extract `State<App<S>>`, [`Parameters`], [`Call`] and `Extension<Caller>`.
    /// `GET` needs the right to query, and the other methods need the right to propose. If one of your routes matches the path
    /// of a [batch](crate::guide::server#many-commands-in-one-request), yours answers there.
    pub fn routes(self, routes: Router<App<S>>) -> Self {
        Server { routes: self.routes.merge(routes), ..self }
    }

    /// Leaves out `/commands`, `/batch`, `/queries`, their routes that wait, `/events`, and the service's own Kafka topics. Rust clients can still reach the
    /// service, unless the rules for [tenants](Server::tenants) deny that. Those rules judge your routes as uses of this service.
    pub fn only_own_routes(self) -> Self {
        Server { is_hidden: true, ..self }
    }

    /// Like [`Server::only_own_routes`], but a [tenant](Server::tenants) needs no permission for this service to call your routes.
    /// **So each route must call [`Tenants::check`].**
    pub fn only_own_routes_open_to_all_tenants(self) -> Self {
        Server { is_hidden: true, has_open_routes: true, ..self }
    }

    /// Runs the future that `work` returns on each node, from the node's start to its end. If the future panics, the node stops.
    pub fn on_each_node<F: Future<Output = ()> + Send + 'static>(
        mut self,
        work: impl FnOnce(App<S>) -> F + 'static,
    ) -> Self {
        self.tasks.push(Box::new(|app| work(app).boxed()));
        self
    }

    /// Says that all methods of your route at exactly this path only read. So its `POST` needs just the right to query.
    pub fn query_path(mut self, path: &'static str) -> Self {
        self.query_paths.push(path);
        self
    }

    /// Opens your route at exactly this path to callers without a certificate, like `/ready`.
    pub fn probe_path(mut self, path: &'static str) -> Self {
        self.probe_paths.push(path);
        self
    }

    /// See [`NodeBuilder::trusted_origins`]. The flag `--trusted-origin` adds further ones. Pages from the node's own address can always
    /// write, and on loopback so can those from `localhost`. All other pages are refused.
    #[doc(alias("csrf"))]
    pub fn trusted_origins<'a>(self, origins: impl IntoIterator<Item = &'a str>) -> Self {
        let origins: Vec<String> = origins.into_iter().map(str::to_owned).collect();
        self.node(|builder| builder.trusted_origins(origins))
    }

    /// See [`NodeBuilder::tenants`].
    pub fn tenants(self, tenants: Tenants) -> Self {
        self.node(|builder| builder.tenants(tenants))
    }

    /// Replaces the commands that the three local nodes suggest after their start. `URL` stands for a node.
    pub fn suggestions(self, suggestions: &'static [&'static str]) -> Self {
        Server { suggestions, ..self }
    }

    /// For the data of the arithmetic example. Its Kafka consumers have their offsets under `kafka_name`.
    #[doc(hidden)]
    pub fn stored_as(self, kafka_name: &'static str) -> Self {
        Server { kafka_name: Some(kafka_name), ..self }
    }

    /// Reads the command line, and runs until a signal or a failure. Call this outside of an async runtime.
    pub fn main(self) -> ExitCode {
        let (command_line, ()) = CommandLine::parse(&self.name);
        self.run(command_line)
    }

    /// Like [`Server::main`], for a program with flags of its own.
    pub fn run(mut self, CommandLine { name, mode, warnings }: CommandLine) -> ExitCode {
        if let Some(debugger) = self.debugger.take() {
            debugger.command();
        }
        self.settle_groups(&name, mode.groups());
        // A reshape tells its steps itself.
        let level =
            if matches!(mode, Mode::Reshape(_)) { tracing::Level::WARN } else { tracing::Level::INFO };
        let work = async move {
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            Values::<S>::check_types()?;
            match mode {
                Mode::Node(flags) => node::run(self, *flags).await,
                Mode::Reshape(flags) => reshape::run(self.reshape(&flags), *flags).await,
                Mode::Launcher(mut launcher) => {
                    launcher.other_names = self.other_names;
                    launcher.run(self.routing.groups(), self.suggestions).await
                }
            }
        };
        block_on(&name, level, work.boxed_local())
    }

    /// Like [`Server::main`], but the argument `1`, `2` or `3` runs that one of three local nodes, without HTTP. It ends when `console`
    /// returns. The local nodes listen on `first_port` and the next two.
    pub fn main_with_console(
        mut self,
        first_port: u16,
        console: impl AsyncFnOnce(Node<S>, Lines),
    ) -> ExitCode {
        let name = self.name.clone();
        let Some(id) = std::env::args_os().nth(1).and_then(|first| first.to_str()?.parse().ok()) else {
            return self.run(CommandLine::parse_with_port::<()>(&name, first_port).0);
        };
        self.settle_groups(&name, None);
        block_on(&name, tracing::Level::WARN, console::run(self, id, first_port, console).boxed_local())
    }

    fn settle_groups(&mut self, name: &str, flag: Option<u32>) {
        self.routing.count = flag.unwrap_or(self.routing.count);
        if self.routing.name.is_empty() {
            self.routing.name = name.to_owned();
        }
    }
}

/// The server's locks guard only values that are valid after each step, so a panic spoils none.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn block_on(name: &str, level: tracing::Level, work: LocalBoxFuture<'_, Outcome>) -> ExitCode {
    lovebird_transport::raise_files_max();
    let _output = output::Guard::start();
    logging::start_logging(level);
    match tokio::runtime::Runtime::new().map_err(Into::into).and_then(|runtime| {
        let outcome = runtime.block_on(work);
        // A read of the console or a look-up of a name may never end.
        runtime.shutdown_background();
        outcome
    }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // One write, because three local nodes share their terminal.
            let line = format!("{name}: {error}\n");
            let _ = output::Log.write_all(line.as_bytes());
            ExitCode::FAILURE
        }
    }
}
