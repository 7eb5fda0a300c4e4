//! Each caller may do exactly its part, and each refusal says why.

use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use futures_util::stream::{StreamExt, pending};
use lovebird::security::{Caller, CallerRole};
use lovebird::shards::Arrangement;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::*;
use lovebird_tests::harness::until;
use lovebird_tool::certificates::Authority;
use lovebird_transport::{GrpcTransport, Security};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;
use crate::groups::nodes::Nodes;
use crate::support::{address, at};

/// Makes calls of every kind. Returns the names of those that were not denied, and all reasons for the others.
pub(super) async fn try_everything(security: Security, address: &str) -> (String, String) {
    let node = GrpcTransport::with_security(security).endpoint(address);
    let id = |node| RaftId::new(node, 1);
    // The messages between nodes name a wrong cluster, and the changes name no member. So the allowed calls have no effect.
    let route = |from| Route { cluster: ClusterId(1), cluster_key: 0, group: 0, from: id(from), to: id(1) };
    let vote = Vote { term: 1, node: id(3), committed: false };
    let vote = VoteRequest { vote, last: None, leadership_transfer: false, runs: Vec::new() };
    let subscribe = SubscribeRequest {
        with_outputs: false,
        events: None,
        cluster: Default::default(),
        group: 0,
        from: 1,
        if_purged: IfPurged::Tell,
        incarnation: 0,
    };
    let change = ChangeRequest {
        group: 0,
        change: Change::Promote { node: 9 },
        expected: None,
        forwarded: false,
        incarnation: 0,
    };
    let hand_over = HandOverRequest { group: 0, to: Some(9), forwarded: false, incarnation: 0 };
    let forward = ProposeOpen { forwarded: true, ..ProposeOpen::default() };
    let errors = [
        ("status", node.status(0).await.err()),
        ("propose", node.propose(ProposeOpen::default(), pending().boxed()).await.err()),
        ("query", node.query(QueryOpen::default(), pending().boxed()).await.err()),
        ("subscribe", node.subscribe(subscribe).await.err()),
        ("report", node.report(0).await.err()),
        ("change", node.change(change).await.err()),
        ("hand-over", node.hand_over(hand_over).await.err()),
        ("snapshot", node.take_snapshot(0).await.err()),
        ("export", node.export(0).await.err()),
        ("forward", node.propose(forward, pending().boxed()).await.err()),
        ("append-as-2", node.append(route(2), pending().boxed()).await.err()),
        ("append-as-3", node.append(route(3), pending().boxed()).await.err()),
        ("vote-as-3", node.vote(route(3), vote).await.err()),
        ("hello-as-3", node.hello(Hello { from: id(3), ..Hello::default() }).await.err()),
    ];
    allowed_and_reasons(errors)
}

/// Like [`try_everything`], for the calls that a node with many groups adds. Group 1 is the directory, and group 2 belongs to a name.
async fn try_groups(security: Security, address: &str) -> (String, String) {
    let node = GrpcTransport::with_security(security).endpoint(address);
    let id = |node| RaftId::new(node, 1);
    let route = |from| Route { cluster: ClusterId(1), cluster_key: 0, group: 0, from: id(from), to: id(1) };
    let propose = async |group, forwarded| {
        node.propose(ProposeOpen { group, forwarded, ..ProposeOpen::default() }, pending().boxed())
            .await
            .err()
    };
    let query =
        async |group| node.query(QueryOpen { group, ..QueryOpen::default() }, pending().boxed()).await.err();
    allowed_and_reasons([
        ("groups", node.groups(GroupsRequest::default()).await.err()),
        ("arrange", node.arrange(Arrangement::Rebalance { at_once: 0 }).await.err()),
        ("pulses-as-2", node.pulses(route(2)).await.err()),
        ("pulses-as-3", node.pulses(route(3)).await.err()),
        ("propose-0", propose(0, false).await),
        ("propose-1", propose(1, false).await),
        ("propose-2", propose(2, false).await),
        ("forward-1", propose(1, true).await),
        ("query-0", query(0).await),
        ("query-1", query(1).await),
        ("query-2", query(2).await),
        ("export-2", node.export(2).await.err()),
    ])
}

fn allowed_and_reasons(
    errors: impl IntoIterator<Item = (&'static str, Option<TransportError>)>,
) -> (String, String) {
    let (mut allowed, mut reasons) = (Vec::new(), Vec::new());
    for (name, error) in errors {
        match error {
            Some(TransportError::Denied(reason)) => reasons.push(reason),
            None | Some(TransportError::Refused(_)) => allowed.push(name),
            Some(error) => panic!("{name}: {error}"),
        }
    }
    (allowed.join(" "), reasons.join("\n"))
}

#[test]
#[ignore = "slow"]
fn each_caller_may_do_exactly_its_part() {
    let (mut cluster, certificates, runtime) = start(3);
    let with = |owner| Security::Tls(certificates.tls(owner));
    // This stranger trusts the cluster's CA, but has a certificate from another CA.
    let foreign = Certificates::create(&cluster, "foreign");
    let distrustful = Security::Tls(foreign.tls("operator-admin"));
    fs::copy(certificates.0.join("ca.pem"), foreign.0.join("ca.pem")).unwrap();
    run(&format!("certificates --cluster other --operators other --out {}", certificates.0.display())).done();
    let callers = [
        (with("client-app"), "status propose query subscribe", "client app may not change the members"),
        (
            with("operator-admin"),
            "status report change hand-over snapshot export",
            "this needs a client certificate",
        ),
        (with("node-2"), "status forward append-as-2", "node 2 may not send messages in the name of node 3"),
        (Security::Plaintext, "", "this node requires TLS"),
        (Security::Tls(foreign.tls("operator-admin")), "", "not signed by a CA that the node trusts"),
        (distrustful, "", "is not signed by a trusted CA"),
        (with("operator-other"), "", "belongs to another cluster"),
    ];
    for (security, expected, reason) in callers {
        let (allowed, reasons) = runtime.block_on(try_everything(security, address(&cluster, 1)));
        assert_eq!(allowed, expected, "{reasons}");
        assert!(reasons.contains(reason), "{reason:?} is missing in {reasons}");
        assert!(!reasons.contains('/') && !reasons.contains(address(&cluster, 2)), "a secret: {reasons}");
    }
    assert_eq!(cluster.node(1).metric("rejections_total", "denied"), Some(29.0));
    assert!(cluster.node(1).metric("rejections_total", "certificate") > Some(0.0));
    assert_eq!(cluster.node(1).output().matches("may not").count(), 1, "one line a minute");

    // A caller that means node 3 does not talk to node 2.
    let impostor = GrpcTransport::with_security(with("node-1")).endpoint_of(3, address(&cluster, 2));
    let refused = runtime.block_on(impostor.status(0)).unwrap_err().to_string();
    assert!(refused.ends_with("belongs to node 2, not to node 3"), "{refused}");

    let tool =
        |command, owner| run(&format!("{command} {} {}", at(&cluster, &[3]), certificates.flags(owner)));
    assert!(tool("remove 2", "client-app").refused().contains("this needs an operator certificate"));
    for change in ["versions --hold 1", "versions --release"] {
        assert!(tool(change, "client-app").refused().contains("this needs an operator certificate"));
    }
    assert!(tool("versions", "client-app").done().contains("There is no hold."));
    assert!(tool("versions --hold 1", "operator-admin").done().contains("is held at version 1"));
    assert!(tool("top --once", "client-app").refused().contains("may not monitor"));
    assert!(tool("transfer 2", "operator-admin").done().contains("--tls-key"));
    assert!(run(&format!("status {}", at(&cluster, &[1]))).err.contains("requires TLS"));
    let client = client(&cluster, certificates.tls("client-app"), &runtime);
    assert_eq!(runtime.block_on(client.propose(increment())).unwrap().reply, Ok(1));

    // A node may replace its own lost disk.
    cluster.node(3).kill();
    fs::remove_dir_all(&cluster.node(3).data).unwrap();
    certificates.give_to(&mut cluster, 3, "--replace");
    cluster.node(3).start();
    cluster.node(3).wait_for_line("has replaced its lost disk");
}

#[test]
#[ignore = "slow"]
fn the_tool_lets_a_client_only_look_and_never_advises_it_to_retry() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let certificates = Certificates::create(&cluster, "certs");
    certificates.give_to(&mut cluster, 1, "--groups 2 --history-hours 1");
    cluster.start_all();
    cluster.node(1).wait_for_readiness(200);
    let flags = format!("--patience 5 {} {}", at(&cluster, &[1]), certificates.flags("client-app"));
    let tool = |line: &str| run(&format!("{line} {flags}"));
    let backups = cluster.directory().join("backups").display().to_string();

    let allowed = ["status", "members", "groups", "versions", "history", "history --forget reader", "audit"];
    let denied = [
        "top --once",
        "skip",
        "skip 1",
        "keys",
        "feeds",
        "feeds pause report",
        "jobs",
        "jobs switch turnover 2",
        "snapshot",
        "transfer 1",
        "drain 1",
        "drain 1 --undo",
        "promote 1",
        "rebalance",
        "repair 1",
        "correct-time",
        "use-reserve",
        "versions --hold-all",
        &format!("export {backups}.snapshot --group 0"),
        &format!("export --out {backups}"),
        &format!("export --follow --out {backups}"),
    ];
    let mut wrong: Vec<_> = allowed.map(|line| (line, tool(line))).into();
    wrong.retain(|(_, output)| output.code != 0);
    wrong.extend(denied.map(|line| (line, tool(line))).into_iter().filter(|(_, output)| {
        output.code != 1
            || !output.err.contains("needs an operator certificate")
            || output.err.contains("retry")
    }));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "slow"]
fn a_denial_after_an_unanswered_first_look_is_no_reason_to_retry() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let certificates = Certificates::create(&cluster, "certs");
    certificates.give_to(&mut cluster, 1, "");
    let line =
        format!("top --once --patience 60 {} {}", at(&cluster, &[1]), certificates.flags("client-app"));
    let stand_in = TcpListener::bind(address(&cluster, 1)).unwrap();
    let tool = std::thread::spawn(move || run(&line));
    let _unanswered = stand_in.accept().unwrap();
    drop(stand_in);
    cluster.start_all();

    let refusal = tool.join().unwrap().refused();
    assert!(refusal.contains("needs an operator certificate") && !refusal.contains("retry"), "{refusal}");
}

#[test]
#[ignore = "slow"]
fn each_caller_may_do_exactly_its_part_with_many_groups() {
    let folder = tempfile::tempdir().unwrap();
    let certificates = Certificates::create_in(folder.path().join("certs"));
    let of_nodes = [1, 2].map(|id| certificates.tls(&format!("node-{id}")));
    let nodes = Nodes::start_with(2, 2, move |id, builder| builder.tls(of_nodes[id as usize - 1].clone()));
    let tool = |command: &str, owner| nodes.tool(&format!("{command} {}", certificates.flags(owner)));
    // This command waits until the groups serve.
    tool("groups create orders --machine orders --count 2", "operator-admin").done();
    let callers = [
        (
            "client-app",
            "groups propose-0 propose-2 query-0 query-1 query-2",
            "only the nodes write to the directory",
        ),
        ("operator-admin", "groups arrange export-2", "this needs a node certificate"),
        ("node-2", "groups pulses-as-2 propose-2 forward-1 query-2", "nodes only pass on such requests"),
    ];
    for (owner, expected, reason) in callers {
        let security = Security::Tls(certificates.tls(owner));
        let (allowed, reasons) = nodes.runtime.block_on(try_groups(security, &nodes.cluster.address(1)));
        assert_eq!(allowed, expected, "{owner}: {reasons}");
        assert!(reasons.contains(reason), "{reason:?} is missing in {reasons}");
    }
    assert_eq!(nodes.runtime.block_on(try_groups(Security::Plaintext, &nodes.cluster.address(1))).0, "");
    assert!(tool("groups", "client-app").done().contains("2 groups"));
    assert!(tool("rebalance", "client-app").refused().contains("this needs an operator certificate"));
    assert!(nodes.tool("groups").refused().contains("requires TLS"));
}

#[test]
#[ignore = "slow"]
fn an_expired_certificate_loses_its_open_connection() {
    let (cluster, certificates, runtime) = start(1);
    let owner = Caller::new(CallerRole::Client, "brief");
    Authority::open(&certificates.0).unwrap().issue("test", &owner, Duration::from_secs(6)).unwrap();
    let tls = certificates.tls("client-brief");
    let client = client(&cluster, tls.clone(), &runtime);
    runtime.block_on(client.propose(increment())).unwrap();
    let ended =
        runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, client.subscribe(2).next()).await });
    let reason = ended.unwrap().unwrap_err().to_string();
    assert!(reason.contains("refuses the certificate of client brief: it has expired"), "{reason}");
    assert_eq!(runtime.block_on(try_everything(Security::Tls(tls), address(&cluster, 1))).0, "");
    let refused =
        run(&format!("status {} {}", at(&cluster, &[1]), certificates.flags("client-brief"))).refused();
    assert!(refused.contains("client-brief.pem has expired"), "{refused}");
}

#[test]
fn wrong_files_get_clear_errors_and_nothing_is_overwritten() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    let (certificates, _) =
        (Certificates::create(&cluster, "certs"), Certificates::create(&cluster, "other"));
    let mistakes = [
        (
            "node-1",
            "node-2",
            "belongs to lovebird://test/node/2, but this node needs one for lovebird://test/node/1",
        ),
        ("node-1.key", "node-2.key", "does not belong to the key"),
        ("node-1.key", "node-1.pem", "expected an unencrypted private key"),
        ("node-1", "ca", "needs exactly one URI"),
        ("certs/ca", "other/ca", "is not signed by a trusted CA"),
        ("ca.pem", "none.pem", "none.pem: No such file"),
    ];
    for (right, wrong, expected) in mistakes {
        cluster.node(1).flags =
            certificates.flags("node-1").replace(right, wrong).split(' ').map(str::to_owned).collect();
        let refusal = cluster.node(1).refusal();
        assert!(refusal.contains(expected) && !cluster.node(1).data.exists(), "{refusal}");
    }
    let again =
        run(&format!("certificates --cluster test --nodes 4,1 --out {}", certificates.0.display())).refused();
    assert!(
        again.contains("node-1.pem already exists") && !certificates.0.join("node-4.key").exists(),
        "{again}"
    );
    assert_eq!(fs::metadata(certificates.0.join("ca.key")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(certificates.0.join(".gitignore")).unwrap(), "/*.key\n");
}

#[test]
#[ignore = "slow"]
fn a_thousand_strangers_cost_an_honest_client_nothing() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let (mut cluster, certificates, runtime) = start(1);
    // Commands without a session are never retried. So they would fail if the node closed their connection.
    let connect = || client(&cluster, certificates.tls("client-app"), &runtime).without_session();
    let hundred_writes = |client: &Client<Arithmetic>| {
        let began = Instant::now();
        (0..100).for_each(|_| drop(runtime.block_on(client.propose(increment())).unwrap()));
        began.elapsed()
    };
    let early = connect();
    let alone = hundred_writes(&early);
    // Silent strangers, half a TLS handshake, and HTTP/2 without reading the replies.
    let openings: [&[u8]; 3] = [b"", b"\x16\x03\x01\x02", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"];
    let mut strangers = Vec::new();
    for number in 0..1200 {
        strangers.push(TcpStream::connect(address(&cluster, 1)).unwrap());
        strangers[number].write_all(openings[number % 3]).unwrap();
        if number % 50 == 0 {
            runtime.block_on(early.propose(increment())).unwrap();
        }
    }
    let (beside, new) = (hundred_writes(&early), hundred_writes(&connect()));
    println!(
        "measured: 100 writes took {alone:?} alone, {beside:?} beside strangers, and {new:?} on a new connection"
    );
    let node = cluster.node(1);
    until("the silent strangers are dropped", || {
        node.metric("rejections_total", "timeout").filter(|count| *count >= 100.0)
    });
    let files = format!("/proc/{}/fd", node.process().id());
    until("all their sockets are closed", || (fs::read_dir(&files).unwrap().count() < 64).then_some(()));
    assert!(node.output().matches("refused a caller").count() <= 3, "{}", node.output());
}
