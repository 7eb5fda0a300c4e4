//! A planted secret reaches the system that it is meant for, and nobody else.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::{Http, ports};
use lovebird_tests::own_process::in_own_network;

use super::*;
use crate::support::{at, run};

const SECRET: &str = "hunterTwo";

#[test]
#[cfg(target_os = "linux")]
fn the_launcher_passes_secrets_on_unseen_and_shows_the_warnings_of_its_nodes() {
    let (folder, http, raft) = (tempfile::tempdir().unwrap(), ports::free_range(3), ports::free_range(3));
    let tokens = [format!("{SECRET},1 "), format!("'{SECRET}'")];
    let mut command = Command::new(program::named("own_flags"));
    command.args([format!("--http-port={http}"), format!("--raft-port={raft}")]).current_dir(folder.path());
    command.args(tokens.iter().map(|token| format!("--token={token}"))).env("LOVEBIRD_OWN", SECRET);
    let mut launcher = Process::logged(&mut command, &folder.path().join("output"));
    until("the launcher has greeted", || launcher.output().contains("node --id 1").then_some(()));
    until("each node has warned", || {
        (launcher.output().matches("the flags are public").count() == 3).then_some(())
    });

    let flags = Http::new(format!("127.0.0.1:{http}")).get("/flags").unwrap().body;
    assert_eq!(flags, json!([SECRET, tokens]));
    let greeting = launcher.output();
    assert!(greeting.contains(r#"LOVEBIRD_OWN="${LOVEBIRD_OWN:?}" LOVEBIRD_TOKEN="#), "{greeting}");
    let processes = greeting.lines().filter_map(|line| Some(line.split_once(", process ")?.1));
    let lines: String =
        processes.map(|id| fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap()).collect();
    assert!(lines.matches("--id").count() == 3 && !lines.contains(SECRET), "{lines}");
    launcher.terminate();
    assert!(launcher.wait().success());
    assert!(!launcher.output().contains(SECRET), "{}", launcher.output());
}

/// Runs a node of `cluster` until it has logged `text`. Meanwhile, `serve` gets each connection to `listener`.
fn serve_until(cluster: &mut Cluster, text: &str, listener: &TcpListener, mut serve: impl FnMut(TcpStream)) {
    listener.set_nonblocking(true).unwrap();
    until(text, || {
        while let Ok((stream, _)) = listener.accept() {
            stream.set_nonblocking(false).unwrap();
            serve(stream);
        }
        cluster.node(1).output().contains(text).then_some(())
    });
    assert!(!cluster.node(1).output().contains(SECRET), "{}", cluster.node(1).output());
}

/// Plays a PostgreSQL that has no TLS, and asks for the password in clear text. Returns the answer.
fn ask_for_password(mut stream: TcpStream) -> std::io::Result<String> {
    const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut first = vec![0; u32::from_be_bytes(length) as usize - length.len()];
    stream.read_exact(&mut first)?;
    if first == SSL_REQUEST {
        stream.write_all(b"N")?;
        return ask_for_password(stream);
    }
    stream.write_all(b"R\0\0\0\x08\0\0\0\x03")?;
    let mut answer = [0; 100];
    let count = stream.read(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer[..count]).into_owned())
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn postgresql_gets_a_password_in_clear_text_only_with_sslmode_disable() {
    in_own_network(|| {
        const FAR: &str = "192.0.2.1";
        let setup = format!("ip link set lo up; ip address add {FAR}/32 dev lo");
        assert_eq!(output(Command::new("sh").args(["-ec", &setup])), "");
        let (withheld, no_tls, sent) =
            ("asks for the password in clear text", "does not support TLS", "closed");
        let cases = [
            ("127.0.0.1", "", "", withheld),
            ("127.0.0.1", "", "verify-full", no_tls),
            ("127.0.0.1", "sslmode=disable", "verify-full", sent),
            (FAR, "", "", "needs a certificate that can be verified"),
            (FAR, "sslmode=prefer", "", withheld),
            (FAR, "", "require", no_tls),
            (FAR, "", "disable", sent),
        ];
        for (host, parameters, variable, error) in cases {
            let listener = TcpListener::bind((host, 0)).unwrap();
            let url = format!("postgres://ada:{SECRET}@{}/shop?{parameters}", listener.local_addr().unwrap());
            let mut cluster = stopped_with("pgbench", 1);
            cluster.node(1).launcher =
                vec!["env".into(), format!("PGSSLMODE={variable}"), format!("LOVEBIRD_POSTGRES={url}")];
            cluster.node(1).start();
            let mut heard = String::new();
            serve_until(&mut cluster, "cannot connect to PostgreSQL", &listener, |stream| {
                heard += &ask_for_password(stream).unwrap_or_default();
            });
            assert_eq!(heard.contains(SECRET), error == sent, "{url} {variable}");
            cluster.node(1).wait_for_line(error);
        }
    });
}

#[test]
fn a_webhooks_error_leaves_out_the_secrets_that_its_response_repeats() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = format!("/hook/{SECRET}1?token={SECRET}2");
    let flag = format!("--webhook=http://ada:{SECRET}3@{}{target}", listener.local_addr().unwrap());
    let mut cluster = Cluster::start_shared(1, &[&flag]);
    cluster.propose_with_retries(1, "x+=1");
    serve_until(&mut cluster, "Cannot POST /hook/", &listener, |mut stream| {
        // The body is a JSON array, and ends the request.
        let mut request = Vec::new();
        let mut byte = [0];
        while !request.ends_with(b"}]") && stream.read_exact(&mut byte).is_ok() {
            request.extend(byte);
        }
        let text = format!("Cannot POST {target} for ada:{SECRET}3");
        let head = format!("HTTP/1.1 404 X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", text.len());
        drop(stream.write_all((head + &text).as_bytes()));
    });
}

#[test]
#[ignore = "slow"]
fn the_log_server_shows_no_secret_of_a_failing_pipeline() {
    // This server closes each connection.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let postgres = format!("postgres://ada:{SECRET}@{address}/shop");
    let pipelines = format!(
        r#"
        [source.in]
        postgres = "{postgres}"
        table = "customers"
        into = "customers"

        [load.out]
        from = "clicks"
        postgres = "{postgres}"
        table = "clicks"

        [webhook.hook]
        from = "clicks"
        url = "http://ada:{SECRET}@{address}/{SECRET}?token={SECRET}"
        headers = {{ X-Token = "{SECRET}" }}
        "#
    );
    let mut cluster = Cluster::stopped_shared(1, &FLAGS);
    let file = cluster.directory().join("pipelines.toml");
    fs::write(&file, pipelines).unwrap();
    cluster.node(1).program = example("log-server");
    cluster.node(1).flags.push(format!("--pipelines={}", file.display()));
    start(&mut cluster);
    let url = |path: &str| format!("{}{path}?timeout_ms=50000", cluster.http(1).address());
    for path in ["/topics/clicks", "/tables/customers"] {
        assert_eq!(send(curl().args(["-X", "PUT", &url(path)])).0, 201, "{path}");
    }
    let record = r#"{"key":"ann","value":1}"#;
    assert_eq!(send(curl().args([&url("/topics/clicks/records"), "-d", record])).0, 200);
    until("all pipelines fail", || {
        while listener.accept().is_ok() {}
        let shown = send(curl().arg(url("/pipelines"))).1;
        let failing = shown["pipelines"].as_array()?.iter().filter(|it| it["state"] == "failing").count();
        (failing == 3).then_some(())
    });

    let routes = ["/pipelines", "/topics", "/topics/clicks", "/tables/customers", "/status", "/metrics"];
    let mut outputs = Vec::from(routes.map(|path| output(curl().arg(url(path)))));
    for command in ["feeds", "feeds --json", "status", "status --json"] {
        outputs.push(format!("{:?}", run(&format!("{command} {}", at(&cluster, &[1])))));
    }
    outputs.push(cluster.nodes[0].output());
    assert!(outputs.iter().any(|text| text.contains("PostgreSQL")), "{outputs:#?}");
    assert!(outputs.iter().all(|text| !text.contains(SECRET)), "{outputs:#?}");
}
