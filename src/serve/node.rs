//! Runs one node with its HTTP server, from the flags to a clean shutdown.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::Router;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use lovebird_storage::{DataDirectory, RealDisk};
use lovebird_transport::web_pages::WebPages;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::access::Access;
use super::app::Common;
use super::body::Bodies;
use super::flags::NodeFlags;
use super::listener::{Listener, Visitor};
use super::seats::Seats;
use super::signals::{reload_on_hangup, shutdown_signal, survive_other_signals};
use super::{App, Outcome, Server, batch, removal, routes};
use crate::embed::{Metrics, Probes, RunError};
use crate::feeds::FIRST;
use crate::{NodeBuilder, Service, Tls};

impl<S: Service> Server<S> {
    /// A builder with the service and its groups.
    pub(super) fn builder(&self) -> NodeBuilder<S> {
        let (make, for_groups) = (self.make.clone(), self.make.clone());
        let mut builder = NodeBuilder::new(move || make()).kafka_offsets(false);
        if let Some(name) = self.routing.groups() {
            builder = builder.groups(name, self.routing.count, move |_| for_groups()).spare_keys(name);
        }
        builder
    }

    /// Applies the user's settings.
    pub(super) fn finish(&mut self, builder: NodeBuilder<S>) -> NodeBuilder<S> {
        self.settings.drain(..).fold(builder, |builder, change| change(builder))
    }
}

/// Runs a node until somebody stops it, or until it fails.
pub(super) async fn run<S: Service>(mut server: Server<S>, flags: NodeFlags) -> Outcome {
    survive_other_signals()?;
    flags.warn();
    flags.check_data()?;
    let counts: Vec<u32> =
        server.mounts.iter().map(|mount| mount.count(&server.declared)).collect::<Result<_, _>>()?;
    let builder = flags.place(server.builder(), server.routing.groups().is_some());
    let builder = flags.apply(builder, flags.tls(flags.id()?)?);
    let builder = server.finish(builder);
    let (tls, rules) = builder.checked_access()?;
    let pages = web_pages(builder.settings.trusted_origins(), &flags)?;
    let body_bytes = flags.body_bytes as usize;
    let held_bytes = builder.settings.held_bytes();
    tls.clone().map(reload_on_hangup).transpose()?;
    let port = server.kafka_port().retentions(|name| builder.kept_history(name));
    let kafka = flags.kafka.bind(port, tls.clone(), rules.clone()).await?;
    let mut builder = builder.kafka_offsets(kafka.is_some());
    flags.failures.apply(builder.failed_records_mut())?;
    if flags.has_key_expiry {
        builder = builder.override_key_expiry(Duration::from_millis(flags.key_expiry_ms()));
    }
    #[cfg(feature = "schemas")]
    let document = server.published_document();
    let router = if server.is_hidden { server.routes } else { routes::all(server.routes, server.events) };
    let metrics = Metrics::install();
    // This future exists before the node starts, so a signal can also interrupt the start.
    let mut stop_request = shutdown_signal(flags.until_stdin_ends)?.boxed();
    let listener = listen(&flags, tls.clone()).await?;
    if flags.fresh && flags.data.try_exists()? {
        DataDirectory::clear(&RealDisk, &flags.data)?;
    }
    let handle = builder.spawn();
    let mut probes = Probes::new(&handle);
    if let Some(name) = server.routing.groups() {
        probes = probes.groups(name);
    }
    let router = router.merge(probes.routes()).merge(probes.status_route()).merge(metrics.route());
    let node = tokio::select! {
        biased;
        () = &mut stop_request => return Ok(()),
        node = handle.started() => node.inspect_err(|error| removal::note_if_removed(&RunError::Start(error.clone())))?,
    };
    let access = Access {
        rules,
        pages,
        tenants: node.access().tenants().cloned(),
        service: server.routing.groups().unwrap_or(FIRST).to_owned(),
        is_hidden: server.is_hidden,
        has_open_routes: server.has_open_routes,
        mounts: server.mounts.iter().map(|mount| (mount.path.clone(), mount.name.clone())).collect(),
        query_paths: server.query_paths,
        probe_paths: server.probe_paths,
        document_path: None,
    };
    let common = Common::new(node.clone().retyped(), probes, flags.http_connections.into());
    let app = App::new(common.clone(), server.routing);
    if app.would_hide_data() {
        // Ends the node before the cluster can create its groups. Afterwards, the node could not start without them.
        node.abort().await;
        return Err(
            "the data was written without --groups: leave the groups out, and move the data into them with the command `reshape`"
                .into(),
        );
    }
    if let Some(port) = kafka {
        port.serve(&node);
    }
    listener.report_to(node.endpoint());
    node.access().announce_url(listener.url(&node.access().address())?);
    for task in server.tasks {
        attach(node.access(), task(app.clone()));
    }
    let mut batches = Vec::new();
    if !server.is_hidden {
        batches.push((batch::PATH.to_owned(), batch::route(app.clone())));
    }
    let mut router = router.with_state(app);
    for (mount, count) in server.mounts.iter().zip(counts) {
        let (routes, batch) = mount.routes(count, &common);
        router = router.merge(routes);
        batches.extend(batch.map(|route| ([&mount.path, batch::PATH].concat(), route)));
    }
    #[cfg(feature = "schemas")]
    let (router, access) = super::openapi::publish(document, router, access);
    let bodies = Bodies::new(body_bytes, held_bytes, &node.access().account_apart());
    let (waiters, places) = (flags.http_waiters as usize, flags.http_connections.into());
    let seats = Seats::start(node.access(), waiters, places, handle.interruptions());
    let router = routes::guarded(router, batches, access, bodies, seats);
    Ok(handle
        .run(stop_request, |closing| serve(listener, router, closing))
        .await
        .inspect_err(removal::note_if_removed)?)
}

/// A node that has lost its task would go on serving, but not as the program intends.
fn attach(node: NodeAccess, task: BoxFuture<'static, ()>) {
    node.clone().attach(runtime::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            node.fail("the task of `Server::on_each_node` has panicked".to_owned());
        }
    }));
}

fn web_pages(of_program: &[String], flags: &NodeFlags) -> Outcome<WebPages> {
    let mut trusted = flags.origins.trusted_origin.clone();
    for origin in of_program {
        trusted
            .push(origin.parse().map_err(|error| format!("invalid trusted origin in the program: {error}"))?);
    }
    Ok(WebPages::new(flags.http.ip(), trusted))
}

async fn listen(flags: &NodeFlags, tls: Option<Tls>) -> Outcome<Listener> {
    let address = flags.http;
    let is_local = address.ip().to_canonical().is_loopback();
    // Every user of the machine reaches loopback. So a node that has TLS asks for a certificate there, too.
    let is_plain_by_default = is_local && tls.is_none();
    let allows_plain = is_plain_by_default || flags.insecure_http;
    if !allows_plain && tls.is_none() {
        return Err(format!(
            "without TLS, --http listens only on loopback, not on {address}. Give the node a certificate with --tls-ca, --tls-cert and \
             --tls-key. If you trust everybody on the network, use --insecure-http"
        )
        .into());
    }
    if allows_plain && !is_plain_by_default {
        tracing::warn!(
            "anybody who reaches {address} can read and change the data, because it serves plain HTTP without TLS"
        );
    }
    let socket = TcpListener::bind(address).await;
    let socket = socket
        .map_err(|error| format!("cannot listen on {address}: {error}; free it or choose another --http"))?;
    Ok(Listener::new(socket, tls, allows_plain, flags.http_connections.into()))
}

/// This function is not generic, so that the user's crate need not compile the HTTP server.
fn serve(
    listener: Listener,
    router: Router,
    closing: BoxFuture<'static, ()>,
) -> JoinHandle<std::io::Result<()>> {
    let http = axum::serve(listener, router.into_make_service_with_connect_info::<Visitor>());
    tokio::spawn(http.with_graceful_shutdown(closing).into_future())
}
