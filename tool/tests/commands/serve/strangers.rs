//! Each route of each program refuses a foreign host name, a foreign page's write, a caller without a certificate, and a parameter that
//! it does not know. It repeats no secret of such a request.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use lovebird::NodeBuilder;
use lovebird::services::NoService;
use lovebird_tests::harness::WAIT_TIMEOUT;
use lovebird_tests::harness::ports::free_address;

use super::security::curl_as;
use super::*;
use crate::support::{at, spawn};
use crate::tls::Certificates;

const PROBES: [&str; 3] = ["/health", "/ready", "/readyz"];

/// No parameter changes these.
const REPORTS: [&str; 5] = ["/health", "/ready", "/status", "/metrics", "/openapi.json"];

const SECRET: &str = "hunterTwo";

/// Sends a request without a body, in plain HTTP. Returns the status, and the reader of the rest.
fn request(address: &str, method: &str, path: &str, headers: &str) -> (u16, BufReader<TcpStream>) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let usual = format!("Authorization: Bearer {SECRET}\r\nConnection: close\r\nContent-Length: 0");
    stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n{usual}\r\n\r\n").as_bytes()).unwrap();
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).unwrap();
    (line.split(' ').nth(1).unwrap().parse().unwrap(), reader)
}

fn status(address: &str, method: &str, path: &str, headers: &str) -> u16 {
    request(address, method, path, headers).0
}

/// Collects the path of each call of `route` below a folder.
fn collect_paths(folder: &Path, paths: &mut BTreeSet<String>) {
    // The log server has the same routes below two paths.
    const CALLS: [(&str, &str); 3] = [("\"/", "/"), ("&path(\"", "/topics"), ("&path(\"", "/tables")];
    for file in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if file.is_dir() && !file.ends_with("target") {
            collect_paths(&file, paths);
        } else if file.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(file).unwrap();
            for (start, prefix) in CALLS {
                let literals = code.split(".route(").filter_map(|rest| rest.trim_start().strip_prefix(start));
                paths.extend(literals.map(|rest| format!("{prefix}{}", rest.split('"').next().unwrap())));
            }
        }
    }
}

/// Each path that the code of any of our programs spells out.
fn written_paths() -> BTreeSet<String> {
    let mut paths = BTreeSet::from(["/batch", "/openapi.json", "/unknown"].map(str::to_owned));
    for folder in ["src", "examples"] {
        collect_paths(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder), &mut paths);
    }
    for known in ["/commands", "/variables/{name}", "/db/backup", "/topics/{name}/records"] {
        assert!(paths.contains(known), "{paths:?}");
    }
    paths
}

/// Each method, with each of these paths and of those that the running node publishes.
fn requests(cluster: &Cluster, mut paths: BTreeSet<String>) -> Vec<(&'static str, String)> {
    let document = send(curl().arg(format!("{}/openapi.json", cluster.http(1).address()))).1;
    paths.extend(document["paths"].as_object().into_iter().flat_map(|published| published.keys().cloned()));
    let methods = ["GET", "POST", "PUT", "DELETE"];
    paths.iter().flat_map(|path| methods.map(|method| (method, path.replace(['{', '}', '*'], "")))).collect()
}

#[track_caller]
fn assert_refuses_unknown_parameter(address: &str, method: &str, path: &str, case: &str) {
    let (status, mut reader) =
        request(address, method, &format!("{path}?pasword={SECRET}"), "Host: localhost");
    assert!([400, 404, 405].contains(&status), "{case}: {status}");
    let mut response = String::new();
    reader.read_to_string(&mut response).unwrap();
    assert!(status != 404 || response.contains("unknown path"), "{case}: {response}");
    assert!(!response.contains(SECRET), "{case}: {response}");
}

#[test]
#[ignore = "slow"]
fn no_route_of_any_program_serves_a_stranger() {
    let written = written_paths();
    // The market has each kind of route that `serve` can mount.
    let market = program::named("market");
    for program in servers().into_iter().chain([market.clone()]) {
        let mut cluster = Cluster::stopped_shared(1, &FLAGS);
        cluster.node(1).program = program.clone();
        start(&mut cluster);
        let address = cluster.http(1).address().to_owned();
        assert_eq!(status(&address, "GET", "/status", "Host: localhost"), 200);
        let requests = requests(&cluster, written.clone());
        assert!(program != market || requests.contains(&("PUT", "/tables/prices/rows/key".to_owned())));
        for (method, path) in &requests {
            let case = format!("{program:?} {method} {path}");
            let ask = |headers| status(&address, method, path, headers);
            assert_eq!(ask("Host: other.example"), 403, "{case}");
            if *method != "GET" {
                assert_eq!(ask("Host: localhost\r\nOrigin: https://other.example"), 403, "{case}");
            }
            if !REPORTS.contains(&&**path) {
                assert_refuses_unknown_parameter(&address, method, path, &case);
            }
        }

        cluster.node(1).kill();
        let certificates = Certificates::create_in(cluster.directory().join("certs"));
        certificates.require_at(&mut cluster, 1, "");
        start(&mut cluster);
        for (method, path) in requests.iter().filter(|(_, path)| !PROBES.contains(&&**path)) {
            assert_eq!(status(&address, method, path, "Host: localhost"), 403, "{program:?} {method} {path}");
        }
        // With TLS, such a caller fails in the handshake, before it names a route.
        let url = format!("https://{address}/status");
        let ca = cluster.directory().join("certs/ca.pem");
        assert_eq!(send(curl().arg("--cacert").arg(ca).arg(&url)).0, 0, "{program:?}");
        assert_eq!(send(curl_as(&certificates.flags("client-app")).arg(&url)).0, 200, "{program:?}");
        assert!(!cluster.node(1).output().contains(SECRET), "{}", cluster.node(1).output());
    }
}

#[test]
fn a_node_with_tls_asks_for_a_certificate_on_loopback_unless_the_risk_is_accepted() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let certificates = Certificates::create_in(cluster.directory().join("certs"));
    for (flags, expected) in [("", 403), ("--insecure", 403), ("--insecure-http", 200)] {
        certificates.require_at(&mut cluster, 1, flags);
        start(&mut cluster);
        assert_eq!(post(&cluster, 1, "/", "", "x+=1").0, expected, "{flags}");
        assert_eq!(cluster.node(1).output().contains("serves plain HTTP"), expected == 200, "{flags}");
        cluster.node(1).kill();
    }
}

/// The statuses of a port that trusts `https://shop.example`, by the headers of a write.
const WRITES: [(&str, u16); 14] = [
    ("Host: localhost:1", 200),
    ("Host: LOCALHOST.", 200),
    ("Host: app.localhost", 200),
    ("Host: [::1]:1", 200),
    ("Host: shop.example:8001", 200),
    ("Host: shop.example\r\nOrigin: https://shop.example", 200),
    ("Host: 127.0.0.1\r\nOrigin: http://localhost:5173", 200),
    ("Host: other.example\r\nOrigin: http://other.example", 403),
    ("Host: other.example\r\nX-Forwarded-For: ::1", 403),
    ("Host: localhost.other.example", 403),
    ("Host: 127.0.0.1.other.example", 403),
    ("Host: localhost\r\nOrigin: null", 403),
    ("Host: localhost\r\nOrigin: http://localhost.other.example", 403),
    ("Host: localhost\r\nOrigin: https://other.example\r\nContent-Type: application/json", 403),
];

#[test]
fn the_server_answers_only_to_its_own_names_and_pages() {
    let mut cluster = stopped_with("noisy", 1);
    cluster.node(1).flags.push("--trusted-origin=HTTPS://shop.example:443/".into());
    start(&mut cluster);
    for (headers, expected) in WRITES {
        // The route exists only for GET.
        let expected = if expected == 200 { 405 } else { expected };
        assert_eq!(status(cluster.http(1).address(), "POST", "/log", headers), expected, "{headers}");
    }
}

#[test]
fn an_embedded_server_answers_only_to_its_own_names_and_pages() {
    let (folder, raft) = (tempfile::tempdir().unwrap(), free_address());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let builder = NodeBuilder::new(NoService::default).cluster("test").id(1).member(1, &raft);
        let node =
            builder.listen(&raft).data_dir(folder.path()).trusted_origins(["https://shop.example"]).spawn();
        let routes = axum::Router::new().route("/", axum::routing::post(async || ()));
        let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
        let caller = std::thread::spawn(move || {
            let _stop = stop;
            for (headers, expected) in WRITES {
                assert_eq!(status(&address, "POST", "/", headers), expected, "{headers}");
            }
        });
        node.serve(socket, routes, stopping).await.unwrap();
        caller.join().unwrap();
    });
}

#[test]
fn the_ports_of_the_tool_answer_to_no_foreign_name() {
    let cluster = Cluster::start_shared(1, &FLAGS);
    let archive = cluster.directory().join("archive");
    let follow = format!("export --follow --out {} --metrics", archive.display());
    for (command, paths) in [("dashboard --listen", &["/", "/view.json"][..]), (&follow, &["/metrics"][..])] {
        let address = free_address();
        let _tool = spawn(&cluster, &format!("{command} {address} {}", at(&cluster, &[1])));
        until("the tool listens", || TcpStream::connect(&address).ok());
        for path in paths {
            let statuses =
                ["Host: localhost", "Host: other.example"].map(|host| status(&address, "GET", path, host));
            assert_eq!(statuses, [200, 403], "{command} {path}");
        }
    }
}
