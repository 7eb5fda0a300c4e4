use std::fs;

use lovebird_tests::own_process::in_own_network;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};

use super::*;
use crate::support::run;
use crate::tls::Certificates;

/// Turns the tool's flags into those of curl.
pub(super) fn curl_as(flags: &str) -> Command {
    let mut curl = curl();
    curl.args(flags.replace("--tls-ca", "--cacert").replace("--tls-", "--").split(' ').take(6));
    curl
}

#[test]
#[cfg(target_os = "linux")]
fn beyond_loopback_http_needs_tls_and_a_role() {
    in_own_network(|| {
        assert_eq!(output(Command::new("ip").args(["link", "set", "lo", "up"])), "");
        let mut cluster = stopped(1);
        let certificates = Certificates::create_in(cluster.directory().join("certs"));
        cluster.node(1).http = lovebird_tests::harness::Http::new("0.0.0.0:8001");
        assert!(cluster.node(1).refusal().contains("--insecure-http"));
        certificates.require_at(&mut cluster, 1, "");
        start(&mut cluster);
        let statuses = |owner: &str, scheme: &str| {
            let curl = || curl_as(&certificates.flags(owner));
            let url = |path| format!("{scheme}://localhost:8001/{path}?timeout_ms=50000");
            let sent = [("commands", create(1).to_string()), ("queries", query(1))]
                .map(|(path, body)| send(curl().args([&url(path), "-d", &body])).0);
            (sent, ["metrics", "status", "health"].map(|path| send(curl().arg(url(path))).0))
        };
        assert_eq!(statuses("client-app", "https"), ([200, 200], [403, 200, 200]));
        assert_eq!(statuses("operator-admin", "https"), ([403, 403], [200, 200, 200]));
        assert_eq!(statuses("client-app", "http"), ([403, 403], [403, 403, 200]));
        assert_eq!(send(curl().args(["--insecure", "https://localhost:8001/status"])).0, 0);

        for program in [program::named("seats"), program::arithmetic()] {
            cluster.node(1).kill();
            let before = cluster.node(1).output().len();
            cluster.node(1).program = program;
            certificates.require_at(&mut cluster, 1, "--insecure-http --fresh");
            start(&mut cluster);
            assert_eq!(cluster.http(1).get("/status").unwrap().status, 200);
            assert!(cluster.node(1).output()[before..].contains("plain HTTP"));
        }
    });
}

#[test]
fn other_identities_get_roles_and_a_standard_client_checks_the_health() {
    let mut cluster = stopped(2);
    let folder = cluster.directory().display().to_string();
    let save = |file: &str, text: &str| {
        fs::write(format!("{folder}/{file}"), format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap()
    };
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "CA");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    save("ca.pem", &ca.pem());
    save(
        "names",
        "spiffe://x.test/node-* lovebird://test/node/*\n\n*.ops.test lovebird://test/operator/* # people\n",
    );
    let issue = |name: &str, host: &str| {
        let (mut params, key) =
            (CertificateParams::new([host.to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.subject_alt_names.push(SanType::URI(format!("spiffe://x.test/{name}").try_into().unwrap()));
        save(&format!("{name}.pem"), &params.signed_by(&key, &ca).unwrap().pem());
        save(&format!("{name}.key"), &key.serialize_pem());
        format!(
            "--tls-ca {folder}/ca.pem --tls-cert {folder}/{name}.pem --tls-key {folder}/{name}.key --tls-identities {folder}/names"
        )
    };
    for node in &mut cluster.nodes {
        node.flags.extend(issue(&format!("node-{}", node.id), "127.0.0.1").split(' ').map(str::to_owned));
    }
    start(&mut cluster);
    let (operator, address) = (issue("ann", "ann.ops.test"), cluster.nodes[0].raft.clone());
    run(&format!("snapshot --node {address} {operator}")).done();

    let check = |flags: &str, service: &str| {
        let (file, length) = (format!("{folder}/request"), service.len() as u8);
        fs::write(&file, [&[0, 0, 0, 0, length + 2, 10, length], service.as_bytes()].concat()).unwrap();
        let url = format!("https://{address}/grpc.health.v1.Health/Check");
        output(curl_as(flags).args([
            "-i",
            "--http2",
            "-H",
            "content-type: application/grpc",
            "--data-binary",
            &format!("@{file}"),
            &url,
        ]))
    };
    let (serving, not_serving) = ("\0\0\0\0\x02\x08\x01", "\0\0\0\0\x02\x08\x02");
    until("the node serves", || check(&operator, "").contains(serving).then_some(()));
    assert!(check(&operator, "other").contains("grpc-status: 5"));
    for stranger in [issue("bob", "bob.other.test"), issue("node-3", "both.ops.test")] {
        assert!(!check(&stranger, "liveness").contains(serving));
        assert_eq!(
            send(curl_as(&stranger).arg(format!("https://{}/status", cluster.http(1).address()))).0,
            403
        );
    }
    cluster.node(2).kill();
    until("the node has no leader", || check(&operator, "").contains(not_serving).then_some(()));
    assert!(check(&operator, "liveness").contains(serving));
}

#[test]
fn the_http_port_counts_each_refusal_and_logs_each_reason_once() {
    let mut cluster = stopped(1);
    let [certificates, former] =
        ["certs", "former"].map(|name| Certificates::create_in(cluster.directory().join(name)));
    let folder = cluster.directory();
    run(&format!("certificates --cluster other --clients other --out {}", folder.join("certs").display()))
        .done();
    fs::copy(folder.join("certs/ca.pem"), folder.join("former/ca.pem")).unwrap();
    certificates.give_to(&mut cluster, 1, "--body-bytes 1024");
    start(&mut cluster);
    let node = &cluster.nodes[0];
    let ask = |flags: &str, path: &str, more: &[&str]| {
        let url = format!("https://{}/{path}", node.http.address());
        send(curl_as(flags).arg("--insecure").arg(url).args(more)).0
    };
    let [app, stranger] = ["client-app", "client-other"].map(|owner| certificates.flags(owner));
    let (old_app, command, large) = (former.flags("client-app"), create(1).to_string(), "1".repeat(2000));

    // A probe needs no certificate of this cluster.
    assert_eq!([ask(&app, "status", &[]), ask(&stranger, "health", &[])], [200, 200]);
    assert!(!node.output().contains("refused a caller"), "{}", node.output());

    let refusals: [(&str, &str, &[&str], u16, &str); 7] = [
        (&old_app, "status", &[], 0, "certificate"),
        (&stranger, "status", &[], 403, "certificate"),
        (&app, "metrics", &[], 403, "denied"),
        (&certificates.flags("operator-admin"), "commands", &["-d", &command], 403, "denied"),
        (&app, "commands", &["-d", &command, "-H", "Origin: https://other.test"], 403, "denied"),
        (&app, "commands", &["-d", r#"{"type":"private"}"#], 400, "malformed"),
        (&app, "commands", &["-d", &large], 413, "malformed"),
    ];
    for (flags, path, more, status, reason) in refusals {
        let before = node.metric("rejections_total", reason).unwrap_or(0.0);
        assert_eq!(ask(flags, path, more), status, "{flags} {path} {more:?}");
        node.wait_for_metric("rejections_total", reason, before + 1.0);
    }
    node.wait_for_line("the body of a request is invalid");
    let log = node.output();
    assert_eq!(log.matches("refused a caller: on the HTTP port").count(), 3, "{log}");
    assert!(log.contains("(client app at 127.") && !log.contains("private"), "{log}");
}
