//! Nodes on the port of a tonic or axum server. These hosts trust a second CA, and accept callers without a certificate.

use std::fs;
use std::sync::Arc;

use axum::serve::ListenerExt;
use futures_util::stream::{StreamExt, pending};
use lovebird::embed::{ConnectionInfo, NodeHandle, RunError, SharedPort};
use lovebird::limits::Limits;
use lovebird::security::{Action, Denied, Tenants, default_rules};
use lovebird::status::{Health, Role};
use lovebird::{NodeBuilder, Read};
use lovebird_core::ports::budget::BUSY;
use lovebird_core::ports::transport::{Endpoint, QueryOpen, Transport, TransportError};
use lovebird_tests::in_memory::{LONG, until};
use lovebird_transport::{GrpcTransport, Security, crypto_provider, read_certificates, read_key};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity, Server, ServerTlsConfig};
use tonic::{Code, Status};

use super::roles::try_everything;
use super::*;

const HEALTH: &str = "/grpc.health.v1.Health/Check";

/// The certificates `own` and `other` have the same names, but different CAs. `both.pem` has the two CAs.
struct Site(TempDir);

#[derive(Clone, Copy)]
enum Kind {
    Tonic,
    Axum,
}

/// A program with a server and a node.
struct Program {
    node: NodeHandle<Arithmetic>,
    stop: oneshot::Sender<()>,
    run: JoinHandle<Result<(), RunError>>,
}

impl Program {
    async fn ready(self) -> Self {
        self.node.started().await.unwrap();
        until("the node is ready", || (self.node.health() == Health::Ready).then_some(())).await;
        self
    }

    /// The grace is longer than this timeout, so the server must end by itself once the node has stopped.
    async fn stop(self) {
        drop(self.stop);
        timeout(LONG, self.run).await.expect("the server hangs").unwrap().unwrap();
    }
}

impl Site {
    fn new() -> Site {
        let site = Site(tempfile::tempdir().unwrap());
        for folder in ["own", "other"] {
            let owners = "--nodes 1,2,3 --clients app,guest --operators admin --hosts 127.0.0.1";
            run(&format!("certificates --cluster test {owners} --out {}", site.path(folder).display()))
                .done();
        }
        fs::write(site.path("both.pem"), site.read("own/ca.pem") + &site.read("other/ca.pem")).unwrap();
        site
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    fn tls(&self, owner: &str) -> Tls {
        self.tls_trusting("both.pem", owner)
    }

    fn tls_trusting(&self, ca: &str, owner: &str) -> Tls {
        let [certificate, key] = ["pem", "key"].map(|extension| self.path(&format!("{owner}.{extension}")));
        Tls::from_files(self.path(ca), certificate, key).unwrap()
    }

    fn connect(&self, owner: &str, address: &str) -> Arc<dyn Endpoint> {
        GrpcTransport::with_security(Security::Tls(self.tls(owner))).endpoint(address)
    }

    fn without_tls(&self, id: u64, addresses: &[&String]) -> NodeBuilder<Arithmetic> {
        let builder = NodeBuilder::new(Arithmetic::default).recommended().cluster("test").id(id);
        builder.members((1..).zip(addresses.to_vec())).data_dir(self.path(&format!("data-{id}")))
    }

    fn builder(&self, id: u64, addresses: &[&String]) -> NodeBuilder<Arithmetic> {
        self.without_tls(id, addresses).tls(self.tls_trusting("own/ca.pem", &format!("own/node-{id}")))
    }

    fn run(&self, kind: Kind, id: u64, socket: TcpListener, builder: NodeBuilder<Arithmetic>) -> Program {
        let port = SharedPort::new();
        let node = builder.shared_port(&port).spawn();
        let running = node.clone().with_grace(LONG * 2);
        let (stop, stopping) = oneshot::channel();
        let health = axum::routing::post(async || Status::not_found("of the host").into_http::<String>());
        let [certificate, key] = ["pem", "key"].map(|extension| format!("own/node-{id}.{extension}"));
        let run = match kind {
            Kind::Tonic => {
                let tls = ServerTlsConfig::new()
                    .identity(Identity::from_pem(self.read(&certificate), self.read(&key)))
                    .client_ca_root(Certificate::from_pem(self.read("both.pem")))
                    .client_auth_optional(true);
                let routes = port.routes().into_axum_router().route(HEALTH, health);
                let server = Server::builder().tls_config(tls).unwrap().add_routes(routes.into());
                let incoming = TcpIncoming::from(socket).with_nodelay(Some(true));
                tokio::spawn(async move {
                    running
                        .run(stopping, |closing| server.serve_with_incoming_shutdown(incoming, closing))
                        .await
                })
            }
            Kind::Axum => {
                let listener = TlsListener(socket, self.acceptor(&certificate, &key))
                    .tap_io(|stream| drop(stream.get_ref().0.set_nodelay(true)));
                let routes = axum::Router::new().route(HEALTH, health).merge(port.router());
                let server =
                    axum::serve(listener, routes.into_make_service_with_connect_info::<ConnectionInfo>());
                tokio::spawn(async move {
                    running.run(stopping, |closing| server.with_graceful_shutdown(closing)).await
                })
            }
        };
        Program { node, stop, run }
    }

    fn acceptor(&self, certificate: &str, key: &str) -> TlsAcceptor {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(&self.path("both.pem")).unwrap());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), crypto_provider())
            .allow_unauthenticated()
            .build()
            .unwrap();
        let mut config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(
                read_certificates(&self.path(certificate)).unwrap(),
                read_key(&self.path(key)).unwrap(),
            )
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config).into()
    }

    /// Calls with an operator's certificate in the header that proxies use, but with none in the handshake.
    async fn call_without_certificate(&self, address: &str, path: &str) -> Code {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(self.read("own/ca.pem")));
        let endpoint = Channel::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap();
        let mut client = tonic::client::Grpc::new(endpoint.connect().await.unwrap());
        let mut request = tonic::Request::new(());
        let claim = format!("Cert={}", self.read("own/operator-admin.pem").replace('\n', "%0A"));
        request.metadata_mut().insert("x-forwarded-client-cert", claim.parse().unwrap());
        client.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        client
            .unary(request, path.parse().unwrap(), codec)
            .await
            .map_or_else(|status| status.code(), |_| Code::Ok)
    }
}

struct TlsListener(TcpListener, TlsAcceptor);

impl axum::serve::Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = ConnectionInfo;

    async fn accept(&mut self) -> (Self::Io, ConnectionInfo) {
        loop {
            let (stream, address) = self.0.accept().await.unwrap();
            if let Ok(stream) = self.1.accept(stream).await {
                let info =
                    ConnectionInfo::new(address, stream.get_ref().1.peer_certificates().unwrap_or_default());
                return (stream, info);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<ConnectionInfo> {
        Ok(ConnectionInfo::new(self.0.local_addr()?, None::<&[u8]>))
    }
}

async fn bind() -> (TcpListener, String) {
    let socket = TcpListener::bind(lovebird_tests::harness::ports::free_address()).await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_servers_form_a_cluster_and_each_stops_while_its_peers_have_open_streams() {
    let site = Site::new();
    let (sockets, addresses): (Vec<_>, Vec<_>) =
        [bind().await, bind().await, bind().await].into_iter().unzip();
    let addresses = Vec::from_iter(&addresses);
    let mut programs = Vec::new();
    for ((id, socket), kind) in (1..).zip(sockets).zip([Kind::Tonic, Kind::Axum, Kind::Tonic]) {
        programs.push(site.run(kind, id, socket, site.builder(id, &addresses)));
    }
    let client: Client<Arithmetic> =
        lovebird::connect_tls(site.tls("own/client-app"), addresses).with_timeout(LONG);
    assert_eq!(client.propose(increment()).await.unwrap().index, 1);

    // A follower needs no operator's certificate to move the leadership.
    let node = programs[1].node.started().await.unwrap();
    node.client().with_timeout(LONG).query("tls".to_owned(), Read::Linearizable).await.unwrap();
    assert_eq!(node.operator().with_timeout(LONG).hand_over(Some(2)).await, Ok(2));

    let leads = |program: &Program| program.node.get().is_ok_and(|node| node.status().role == Role::Leader);
    let leader = until("a node leads", || programs.iter().position(leads)).await;
    programs.remove(leader).stop().await;
    assert_eq!(client.propose(increment()).await.unwrap().index, 2);
    for program in programs {
        program.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn callers_have_the_rights_of_the_nodes_own_port_whomever_the_host_lets_in() {
    let site = Site::new();
    let builder = |address: &String| {
        site.builder(1, &[address])
            .tenants(Tenants::new("a secret of the test that is long enough", |caller, _, _| {
                caller.name == "app"
            }))
            .authorize(|caller, action| match action {
                Action::Export => Err(Denied::new("no exports")),
                _ => default_rules(caller, action),
            })
    };
    let rights = async |address: &str| {
        let mut rights = Vec::new();
        for owner in [
            "own/client-app",
            "own/client-guest",
            "own/operator-admin",
            "other/client-app",
            "other/operator-admin",
            "other/node-2",
            "own/node-2",
        ] {
            rights.push(try_everything(Security::Tls(site.tls(owner)), address).await.0);
        }
        rights
    };
    let (socket, address) = bind().await;
    let node = builder(&address).listener(socket.into_std().unwrap()).start().await.unwrap();
    node.client().with_timeout(LONG).propose(increment()).await.unwrap();
    let expected = rights(&address).await;
    assert_eq!(
        expected[..6],
        ["status propose query subscribe", "status", "status report change hand-over snapshot", "", "", ""]
    );
    node.shutdown().await;

    for kind in [Kind::Tonic, Kind::Axum] {
        let (socket, address) = bind().await;
        let program = site.run(kind, 1, socket, builder(&address)).ready().await;
        assert_eq!(rights(&address).await, expected);
        for call in ["Clients/Status", "Operators/TakeSnapshot", "Peers/Hello"] {
            let code = site.call_without_certificate(&address, &format!("/lovebird.v1.{call}")).await;
            assert_eq!(code, Code::PermissionDenied, "{call}");
        }
        assert_eq!(site.call_without_certificate(&address, HEALTH).await, Code::NotFound);
        program.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_reload_ends_the_calls_of_a_ca_that_only_the_host_still_trusts() {
    let site = Site::new();
    fs::copy(site.path("both.pem"), site.path("trusted.pem")).unwrap();
    let tls = site.tls_trusting("trusted.pem", "own/node-1");
    let (socket, address) = bind().await;
    let program =
        site.run(Kind::Tonic, 1, socket, site.without_tls(1, &[&address]).tls(tls.clone())).ready().await;
    let caller = site.connect("other/client-app", &address);
    let mut answers = caller.query(QueryOpen::default(), pending().boxed()).await.unwrap();

    fs::copy(site.path("own/ca.pem"), site.path("trusted.pem")).unwrap();
    tls.reload().unwrap();
    let end = timeout(LONG, answers.next()).await.unwrap();
    assert!(matches!(end, Some(Err(TransportError::Broken { .. }))), "{end:?}");
    assert!(matches!(caller.status(0).await, Err(TransportError::Denied(_))));
    site.connect("own/client-app", &address).status(0).await.unwrap();
    program.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_connection_gets_only_its_share_of_the_memory() {
    let site = Site::new();
    let (socket, address) = bind().await;
    let builder = site.builder(1, &[&address]).limits(Limits::default().with_held_bytes(1 << 20));
    let program = site.run(Kind::Tonic, 1, socket, builder).ready().await;
    let greedy = site.connect("own/client-app", &address);
    let mut streams = Vec::new();
    let refusal = loop {
        match greedy.query(QueryOpen::default(), pending().boxed()).await {
            Ok(stream) => streams.push(stream),
            Err(refusal) => break refusal,
        }
        assert!(streams.len() < 100, "the calls have no common limit");
    };
    assert!(refusal.to_string().contains(BUSY), "{refusal}");
    site.connect("own/client-app", &address).status(0).await.unwrap();
    program.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_without_tls_serves_only_an_insecure_node_and_one_at_a_time() {
    let site = Site::new();
    let (socket, address) = bind().await;
    let port = SharedPort::new();
    let server = SharedPort::tonic_server().add_routes(port.routes());
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(socket)));
    let caller = GrpcTransport::new().endpoint(&address);
    assert!(matches!(caller.status(0).await, Err(TransportError::Unreachable { .. })));

    let plain = site.without_tls(1, &[&address]).shared_port(&port);
    assert!(plain.clone().start().await.unwrap_err().to_string().contains("`NodeBuilder::insecure`"));
    let node = plain.clone().insecure().start().await.unwrap();
    assert!(plain.insecure().start().await.unwrap_err().to_string().contains("another node uses"));
    assert_eq!(caller.status(0).await.unwrap().id, 1);
    node.shutdown().await;
    assert!(matches!(caller.status(0).await, Err(TransportError::Unreachable { .. })));

    let node = site.builder(1, &[&address]).shared_port(&port).start().await.unwrap();
    assert!(matches!(caller.status(0).await, Err(TransportError::Denied(_))));
    node.shutdown().await;
}
