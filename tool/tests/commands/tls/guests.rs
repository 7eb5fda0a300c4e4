//! A node as a guest in the program's own tonic or axum server: its routes, its limits and its stop.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::{ConnectInfo, Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::future::join_all;
use lovebird::embed::{Failure, NodeHandle, RunError, SharedPort, Watch};
use lovebird::security::{Caller, CallerRole};
use lovebird::{NodeBuilder, OnceKey, ProposeError, Read, Tls};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::harness::soak::setting;
use lovebird_tests::in_memory::{LONG, until};
use lovebird_tests::services::shop::{Shop, sell};
use lovebird_tool::certificates::Authority;
use lovebird_transport::{crypto_provider, read_certificates};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig};
use tonic::{Code, Status};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Host {
    Tonic,
    /// `NodeHandle::serve`.
    Axum,
    /// `axum::serve`, without TLS. It allows 200 streams on a connection.
    PlainAxum,
}

struct Site {
    host: Host,
    shards: u32,
    grace: Duration,
    folder: TempDir,
    addresses: Vec<String>,
    tally: Arc<Tally>,
}

/// What the handlers of all programs have seen.
#[derive(Default)]
struct Tally {
    begun: AtomicU64,
    committed: AtomicU64,
    errors: Mutex<Vec<ProposeError>>,
    layers: AtomicU64,
}

struct Program {
    node: NodeHandle<Shop>,
    stop: oneshot::Sender<()>,
    run: JoinHandle<Result<(), RunError>>,
}

impl Program {
    async fn stop(self) {
        drop(self.stop);
        timeout(Duration::from_secs(30), self.run).await.expect("the stop fits into 30 s").unwrap().unwrap();
    }

    async fn wait_until_ready(&self) {
        until("the node is ready", || (self.node.health() == lovebird::status::Health::Ready).then_some(()))
            .await;
    }
}

type Shared = (NodeHandle<Shop>, Arc<Tally>);

async fn sell_one(State((node, _)): State<Shared>, Path(number): Path<u64>) -> Result<Json<u64>, Failure> {
    Ok(Json(node.get()?.client().propose(sell((number > 0).then_some(number))).await?.index))
}

/// A method of gRPC that works for a while before it calls the node. It takes turns with the three kinds of command.
async fn sell_slowly(State((node, tally)): State<Shared>) -> axum::response::Response<String> {
    let number = tally.begun.fetch_add(1, Ordering::SeqCst);
    sleep(Duration::from_millis(20)).await;
    let Ok(node) = node.get() else { return Status::unavailable("").into_http() };
    let client = node.client().with_timeout(LONG);
    let outcome = match number % 3 {
        0 => client.propose(sell([number])).await,
        1 => client.without_session().propose(sell([number])).await,
        _ => client.propose_once(&OnceKey::plain(number.to_string()), sell([number])).await,
    };
    match outcome {
        Ok(_) => _ = tally.committed.fetch_add(1, Ordering::SeqCst),
        Err(error) => {
            tally.errors.lock().unwrap().push(error);
            return Status::unavailable("").into_http();
        }
    }
    Status::already_exists("committed").into_http()
}

/// Writes and reads once its node has handed over, and its server has got the signal.
async fn outlast_the_signal(State((node, tally)): State<Shared>) -> axum::response::Response<String> {
    tally.begun.fetch_add(1, Ordering::SeqCst);
    let node = node.get().unwrap();
    until("the node has handed over", || {
        (node.status().role == lovebird::status::Role::Follower).then_some(())
    })
    .await;
    sleep(Duration::from_millis(500)).await;
    let _ = node.client().propose(sell([1])).await;
    let sold = node.client().query((), Read::Linearizable).await.map(|sold| sold.answer);
    Status::already_exists(format!("{sold:?}")).into_http()
}

impl Site {
    fn new(host: Host, size: usize) -> Site {
        let addresses = (0..size).map(|_| free_address()).collect();
        Site {
            host,
            shards: 0,
            grace: Duration::from_secs(1),
            folder: tempfile::tempdir().unwrap(),
            addresses,
            tally: Arc::default(),
        }
    }

    fn file(&self, name: &str) -> std::path::PathBuf {
        self.folder.path().join(name)
    }

    fn tls(&self, id: u64) -> Tls {
        Authority::open(self.folder.path()).unwrap().local_node("guests", id).unwrap()
    }

    async fn start(&self, id: u64) -> Program {
        let socket = TcpListener::bind(&self.addresses[id as usize - 1]).await.unwrap();
        let port = SharedPort::new();
        let mut builder = NodeBuilder::new(Shop::default)
            .recommended()
            .cluster("guests")
            .id(id)
            .members((1..).zip(&self.addresses))
            .data_dir(self.file(&format!("data-{id}")))
            // Even on a busy machine, no election comes unasked.
            .election_timeout(Duration::from_secs(2))
            .shared_port(&port);
        if self.shards > 0 {
            builder = builder.groups("shops", self.shards, Shop::for_group);
        }
        let node =
            if self.host == Host::PlainAxum { builder.insecure() } else { builder.tls(self.tls(id)) }.spawn();
        let routes = Router::new()
            .route("/sell/{number}", post(sell_one))
            .route(
                "/watch",
                get(async |State((node, _)): State<Shared>, watch: Watch| watch.events::<u64>(&node).await),
            )
            .route("/caller", get(async |ConnectInfo(caller): ConnectInfo<SocketAddr>| caller.to_string()))
            .route("/test.Shop/Sell", post(sell_slowly))
            .route("/test.Shop/OutlastTheSignal", post(outlast_the_signal))
            .with_state((node.clone(), self.tally.clone()))
            .merge(Router::new().route("/layers", get(async || ())).layer(CountsItsUses(self.tally.clone())));
        let (stop, stopping) = oneshot::channel();
        let running = node.clone().with_grace(self.grace);
        let run = match self.host {
            Host::Axum => tokio::spawn(async move { running.serve(socket, routes, stopping).await }),
            Host::PlainAxum => {
                let routes = routes.merge(port.router()).into_make_service_with_connect_info::<SocketAddr>();
                let server = axum::serve(socket, routes);
                tokio::spawn(async move {
                    running.run(stopping, |closing| server.with_graceful_shutdown(closing)).await
                })
            }
            Host::Tonic => {
                let server = port.tls_server(&self.tls(id)).unwrap().add_service(ShopServer(routes));
                let incoming = TcpIncoming::from(socket).with_nodelay(Some(true));
                tokio::spawn(async move {
                    running
                        .run(stopping, |closing| server.serve_with_incoming_shutdown(incoming, closing))
                        .await
                })
            }
        };
        Program { node, stop, run }
    }

    async fn start_all(&self) -> Vec<Program> {
        let mut programs = Vec::new();
        for id in 1..=self.addresses.len() as u64 {
            programs.push(self.start(id).await);
        }
        join_all(programs.iter().map(Program::wait_until_ready)).await;
        programs
    }

    /// A connection without a certificate.
    async fn connect(&self, id: usize) -> TlsStream<TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(&self.file("ca.pem")).unwrap());
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let socket = TcpStream::connect(&self.addresses[id - 1]).await.unwrap();
        TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), socket).await.unwrap()
    }

    /// Sends a request in HTTP/1.0, whose response has no chunks, and ends with its connection.
    async fn send(&self, id: usize, request: &str, headers: &str) -> BufReader<TlsStream<TcpStream>> {
        let mut stream = self.connect(id).await;
        stream
            .write_all(format!("{request} HTTP/1.0\r\ncontent-length: 0\r\n{headers}\r\n").as_bytes())
            .await
            .unwrap();
        BufReader::new(stream)
    }

    async fn ask(&self, id: usize, request: &str) -> String {
        rest_of(self.send(id, request, "").await).await
    }

    fn channel(&self, address: &str) -> Channel {
        let ca = Certificate::from_pem(std::fs::read(self.file("ca.pem")).unwrap());
        let endpoint = Channel::from_shared(format!("https://{address}")).unwrap();
        endpoint.tls_config(ClientTlsConfig::new().ca_certificate(ca)).unwrap().connect_lazy()
    }
}

#[derive(Clone)]
struct CountsItsUses(Arc<Tally>);

impl<S> tower_layer::Layer<S> for CountsItsUses {
    type Service = S;

    fn layer(&self, inner: S) -> S {
        self.0.layers.fetch_add(1, Ordering::SeqCst);
        inner
    }
}

/// The routes as a service of tonic.
#[derive(Clone)]
struct ShopServer(Router);

impl tonic::server::NamedService for ShopServer {
    const NAME: &str = "test.Shop";
}

type GrpcRequest = axum::http::Request<tonic::body::Body>;

impl tonic::codegen::Service<GrpcRequest> for ShopServer {
    type Response = axum::response::Response;
    type Error = std::convert::Infallible;
    type Future = axum::routing::future::RouteFuture<Self::Error>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
        Ok(()).into()
    }

    fn call(&mut self, request: GrpcRequest) -> Self::Future {
        self.0.call(request)
    }
}

async fn rest_of(mut response: impl AsyncReadExt + Unpin) -> String {
    let mut bytes = Vec::new();
    // A server may close without the farewell of TLS.
    let _ = timeout(LONG, response.read_to_end(&mut bytes)).await.expect("the response ends");
    String::from_utf8(bytes).unwrap()
}

async fn next_line(response: &mut BufReader<TlsStream<TcpStream>>, prefix: &str) -> String {
    loop {
        let mut line = String::new();
        assert!(
            timeout(LONG, response.read_line(&mut line)).await.unwrap().unwrap() > 0,
            "no line has {prefix}"
        );
        if let Some(rest) = line.strip_prefix(prefix) {
            return rest.trim().to_owned();
        }
    }
}

/// Whether the command is committed.
async fn call(channel: Channel) -> bool {
    let mut client = tonic::client::Grpc::new(channel);
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let path = "/test.Shop/Sell".parse().unwrap();
    client.ready().await.is_ok()
        && client
            .unary(tonic::Request::new(()), path, codec)
            .await
            .is_err_and(|it| it.code() == Code::AlreadyExists)
}

async fn restart_in_turn(host: Host) {
    let site = Site::new(host, 3);
    let mut programs = site.start_all().await;
    let answered = Arc::new(AtomicU64::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let channels: Vec<_> = site.addresses.iter().map(|address| site.channel(address)).collect();
    let callers = Vec::from_iter((0..18).map(|number| {
        let (channel, answered, is_over) = (channels[number % 3].clone(), answered.clone(), is_over.clone());
        tokio::spawn(async move {
            while !is_over.load(Ordering::SeqCst) {
                match call(channel.clone()).await {
                    true => _ = answered.fetch_add(1, Ordering::SeqCst),
                    false => sleep(Duration::from_millis(50)).await,
                }
            }
        })
    }));
    for id in (1..=3).cycle().take(20) {
        let before = answered.load(Ordering::SeqCst);
        until("the callers are busy", || (answered.load(Ordering::SeqCst) > before + 60).then_some(())).await;
        programs.remove(0).stop().await;
        programs.push(site.start(id).await);
        programs[2].wait_until_ready().await;
    }
    is_over.store(true, Ordering::SeqCst);
    join_all(callers).await.into_iter().for_each(Result::unwrap);

    let errors = site.tally.errors.lock().unwrap().clone();
    assert_eq!(errors, []);
    let sold =
        programs[0].node.get().unwrap().client().with_timeout(LONG).query((), Read::Linearizable).await;
    let counts = [site.tally.committed.load(Ordering::SeqCst), answered.load(Ordering::SeqCst)];
    assert_eq!(counts, [sold.unwrap().answer.len() as u64; 2]);
    join_all(programs.into_iter().map(Program::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_request_gets_its_outcome_through_twenty_restarts_on_tonic() {
    restart_in_turn(Host::Tonic).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_request_gets_its_outcome_through_twenty_restarts_on_axum() {
    restart_in_turn(Host::Axum).await;
}

/// The successor needs the node that stops for its majority, and the node needs its successor's entries for a read.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_that_stops_still_serves_its_open_requests_while_another_node_is_down() {
    for host in [Host::Tonic, Host::Axum] {
        // The request's pause, its write and its read must fit into the grace, even on a busy machine.
        let site = Site { grace: Duration::from_secs(8), ..Site::new(host, 3) };
        let mut programs = site.start_all().await;
        programs.pop().unwrap().stop().await;
        let node = programs[0].node.get().unwrap();
        node.operator().with_timeout(LONG).hand_over(Some(1)).await.unwrap();
        let mut client = tonic::client::Grpc::new(site.channel(&site.addresses[0]));
        client.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let open =
            client.unary(tonic::Request::new(()), "/test.Shop/OutlastTheSignal".parse().unwrap(), codec);
        let stop = async {
            until("the request is open", || (site.tally.begun.load(Ordering::SeqCst) > 0).then_some(()))
                .await;
            programs.remove(0).stop().await;
        };
        let (reply, ()) = tokio::join!(open, stop);
        assert_eq!(reply.unwrap_err().message(), "Ok([1])", "{host:?}");
        programs.remove(0).stop().await;
    }
}

/// `LOVEBIRD_SHARDS` raises the number of shards.
async fn use_many_streams(host: Host) {
    let shards = setting("LOVEBIRD_SHARDS").unwrap_or(220) as u32;
    let site = Site { shards, ..Site::new(host, 3) };
    let programs = site.start_all().await;
    // One process opens three replicas of each shard.
    let shops = programs[0].node.get().unwrap().groups::<Shop>("shops").await.unwrap().with_timeout(LONG * 5);
    let writes = (0..shards).map(async |number| shops.group(number).propose(sell([1])).await.unwrap());
    join_all(writes).await;

    let client = match host {
        Host::PlainAxum => lovebird::connect::<Shop>("guests", &site.addresses[..1]),
        _ => {
            let owner = Caller::new(CallerRole::Client, "app");
            Authority::open(site.folder.path()).unwrap().issue("guests", &owner, LONG * 60).unwrap();
            let [ca, certificate, key] =
                ["ca.pem", "client-app.pem", "client-app.key"].map(|name| site.file(name));
            lovebird::connect_tls(Tls::from_files(ca, certificate, key).unwrap(), &site.addresses[..1])
        }
    };
    let mut subscriptions = Vec::from_iter((0..1000).map(|_| client.subscribe(1)));
    for index in 1..=2 {
        assert_eq!(client.with_timeout(LONG).propose(sell([1])).await.unwrap().index, index);
        let all =
            join_all(subscriptions.iter_mut().map(async |subscription| subscription.next().await.unwrap()));
        timeout(LONG, all).await.expect("each subscription gets the record");
    }
    join_all(programs.into_iter().map(Program::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn many_shards_and_subscriptions_work_on_a_port_that_is_shared_with_a_router() {
    use_many_streams(Host::Axum).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn many_shards_and_subscriptions_work_on_a_host_that_allows_two_hundred_streams() {
    use_many_streams(Host::PlainAxum).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_router_gets_tls_and_a_renewed_certificate_without_a_restart() {
    let site = Site::new(Host::Axum, 1);
    let program = site.start_all().await.remove(0);
    assert!(site.ask(1, "POST /sell/7").await.ends_with("\r\n\r\n1"));
    assert!(site.ask(1, "GET /caller").await.contains("\r\n\r\n127.0.0.1:"));
    // A layer that was built for each request could limit nothing.
    let layers = site.tally.layers.load(Ordering::SeqCst);
    assert!(site.ask(1, "GET /layers").await.contains("200 OK"));
    assert_eq!(site.tally.layers.load(Ordering::SeqCst), layers);

    // A caller without a certificate gets nothing from the node, and one without TLS gets nothing at all.
    let mut client = tonic::client::Grpc::new(site.channel(&site.addresses[0]));
    client.ready().await.unwrap();
    let path = "/lovebird.v1.Operators/TakeSnapshot".parse().unwrap();
    let denied =
        client.unary(tonic::Request::new(()), path, tonic_prost::ProstCodec::<(), ()>::default()).await;
    assert_eq!(denied.unwrap_err().code(), Code::PermissionDenied);
    let mut plain = TcpStream::connect(&site.addresses[0]).await.unwrap();
    plain.write_all(b"POST /sell/8 HTTP/1.0\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    let refusal = rest_of(plain).await;
    assert!(refusal.contains("400 Bad Request") && refusal.ends_with("use https\"}"), "{refusal}");

    let shown = async || site.connect(1).await.get_ref().1.peer_certificates().unwrap()[0].clone();
    let old = shown().await;
    std::fs::remove_file(site.file("node-1.key")).unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(shown().await, old, "half a renewal changes nothing");
    std::fs::remove_file(site.file("node-1.pem")).unwrap();
    site.tls(1);
    let renewal = async {
        while shown().await == old {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(LONG, renewal).await.expect("the server shows the new certificate");
    assert!(site.ask(1, "POST /sell/9").await.ends_with("\r\n\r\n2"));
    program.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_shows_progress_resumes_on_another_node_and_ends_without_a_quorum() {
    let site = Site::new(Host::Axum, 3);
    let mut programs = site.start_all().await;
    site.ask(1, "POST /sell/5").await;
    let mut watch = site.send(2, "GET /watch", "").await;
    let begun = next_line(&mut watch, "id: ").await;
    site.ask(1, "POST /sell/0").await;
    let without_events = next_line(&mut watch, "id: ").await;
    assert_ne!(without_events, begun);
    site.ask(1, "POST /sell/6").await;
    assert_eq!(next_line(&mut watch, "data: ").await, "[6]");

    let mut resumed =
        site.send(1, "GET /watch?after=ignored", &format!("last-event-id: {without_events}\r\n")).await;
    assert_eq!(next_line(&mut resumed, "data: ").await, "[6]");
    let invalid = site.ask(1, "GET /watch?after=nonsense").await;
    assert!(
        invalid.contains("400 Bad Request") && invalid.contains("invalid Last-Event-ID or after"),
        "{invalid}"
    );

    for program in programs.drain(1..) {
        program.stop().await;
    }
    rest_of(watch).await;
    let end = rest_of(resumed).await;
    assert!(end.contains("the group has no quorum"), "{end}");
    let failure = site.ask(1, "POST /sell/7").await;
    let has_status = |status: &str, outcome: &str| failure.contains(status) && failure.contains(outcome);
    assert!(
        has_status(" 503 ", r#""outcome":"not-committed""#) || has_status(" 504 ", r#""outcome":"unknown""#),
        "{failure}"
    );
    programs.remove(0).stop().await;
}
