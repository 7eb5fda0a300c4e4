//! Two clients that must not trust each other. `tests/python/neighbours` tests the Kafka port.

#[path = "../../../../tests/extended/programs/market/types.rs"]
mod types;

use futures_util::{StreamExt, stream};
use lovebird::clients::Key;
use lovebird::jobs::JobClient;
use lovebird::{OnceKey, Primary, Read, Tls};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::link::{LinkCursor, LinkId};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{Outcome, ProposalKind, ProposeOpen, ProposeRequest, Transport};
use lovebird_core::session::{Opened, Opening, Order};
use lovebird_tests::harness::WAIT_TIMEOUT;
use lovebird_transport::{GrpcTransport, Security};
use tokio::runtime::Runtime;
use types::Totals;

use super::security::curl_as;
use super::*;
use crate::support::run;
use crate::tls::Certificates;

type Visits = Primary<Totals>;

const APP: &str = "client-app";
const GUEST: &str = "client-guest";
const READER: &str = "client-reader";

fn market(size: u64) -> (Cluster, Certificates) {
    market_with(size, &[])
}

fn market_with(size: u64, variables: &[&str]) -> (Cluster, Certificates) {
    let mut cluster = stopped_with("market", size);
    let folder = cluster.directory().join("certs");
    let certificates = Certificates::create_in(folder.clone());
    run(&format!("certificates --cluster test --clients guest,reader --out {}", folder.display())).done();
    for id in cluster.ids() {
        certificates.give_to(&mut cluster, id, "");
        cluster.node(id).launcher = vec!["env".into(), "MARKET_SECRET=only for this test".into()];
        cluster.node(id).launcher.extend(variables.iter().copied().map(String::from));
    }
    start(&mut cluster);
    (cluster, certificates)
}

fn post_as(cluster: &Cluster, flags: &str, path: &str, key: &str) -> (u16, Value) {
    let url = format!(
        "https://{}{path}?timeout_ms=50000",
        cluster.http(1).address().replace("127.0.0.1", "localhost")
    );
    send(curl_as(flags).args([&url, "-H", &format!("Idempotency-Key: {key}"), "-d", "\"tea\""]))
}

#[test]
fn a_tenant_keeps_to_its_services_and_away_from_feeds_and_jobs() {
    let (cluster, certificates) = market(1);
    let paths = ["/commands", "/services/visits/commands", "/jobs/totals/queries"];
    let statuses = |owner| paths.map(|path| post_as(&cluster, &certificates.flags(owner), path, "").0);
    assert_eq!([APP, GUEST, "node-1"].map(statuses), [[200; 3], [200, 403, 403], [403; 3]]);
    assert_eq!(post(&cluster, 1, "/commands", "", "\"tea\"").0, 403);

    let nodes = [&cluster.nodes[0].raft];
    Runtime::new().unwrap().block_on(async {
        let client = async |owner, name| {
            let groups =
                lovebird::shards::connect_groups_tls::<Visits>(certificates.tls(owner), nodes, name).await;
            groups.unwrap().group(0).with_timeout(WAIT_TIMEOUT)
        };
        assert_eq!(client(APP, "visits").await.propose("tea".into()).await.unwrap().reply, 2);
        for (owner, name) in
            [(GUEST, "visits"), (APP, "lovebird.feeds"), (APP, "lovebird.jobs"), (APP, "totals.v1")]
        {
            assert_eq!(
                client(owner, name).await.propose("tea".into()).await.unwrap_err().http_status(),
                403,
                "{name}"
            );
        }
        let foreign = client(GUEST, "visits").await;
        for read in [Read::Stale, Read::AsOf(1)] {
            assert_eq!(foreign.query("tea".into(), read).await.unwrap_err().http_status(), 403);
        }
        assert_eq!(foreign.subscribe(1).next().await.unwrap_err().http_status(), 403);

        let job = JobClient::<Totals>::new(lovebird::shards::lazy_groups_tls(
            certificates.tls(APP),
            nodes,
            "totals",
        ));
        assert_eq!(job.with_timeout(WAIT_TIMEOUT).query("tea".into()).await, Ok(0));
        let commands = [(1, Bincode::encode(&"tea".to_owned()).unwrap())];
        let linked = client(APP, "visits")
            .await
            .propose_linked(LinkId::from_hash(1), LinkCursor::default(), &commands, 1)
            .await;
        assert!(linked.unwrap_err().contains("feeds and jobs"));
    });
}

#[test]
fn the_rules_for_tenants_also_guard_a_server_with_only_its_own_routes() {
    let (cluster, certificates) = market_with(1, &["MARKET_ONLY_OWN=1"]);
    let status = |owner| post_as(&cluster, &certificates.flags(owner), "/own", "").0;
    assert_eq!([APP, READER].map(status), [200, 403]);
}

#[test]
fn a_past_state_needs_the_permission_to_subscribe() {
    let (cluster, certificates) = market(1);
    assert_eq!(post_as(&cluster, &certificates.flags(APP), "/commands", "").0, 200);
    let address = cluster.http(1).address().replace("127.0.0.1", "localhost");
    let runtime = Runtime::new().unwrap();
    for (owner, past) in [(APP, 200), (READER, 403)] {
        let over_http = ["read=linearizable", "at=1", "%61t=1"].map(|parameter| {
            let url = format!("https://{address}/queries?timeout_ms=50000&{parameter}");
            send(curl_as(&certificates.flags(owner)).arg(&url).args(["-d", "\"tea\""])).0
        });
        assert_eq!(over_http, [200, past, past], "{owner}");
        runtime.block_on(async {
            let client = lovebird::connect_tls::<Visits>(certificates.tls(owner), [&cluster.nodes[0].raft]);
            let client = client.with_timeout(WAIT_TIMEOUT);
            for (read, expected) in [(Read::Linearizable, 200), (Read::AsOf(1), past)] {
                let answered = client.query("tea".into(), read).await;
                assert_eq!(answered.err().map_or(200, |error| error.http_status()), expected, "{owner}");
            }
        });
    }
}

#[test]
fn a_batch_keeps_to_the_services_and_the_keys_of_its_tenant() {
    let (cluster, certificates) = market(1);
    let batch = |owner, path| post_as(&cluster, &certificates.flags(owner), path, "same");
    let replies =
        [APP, GUEST, APP, GUEST].map(|owner| batch(owner, "/batch").1["results"][0]["reply"].take());
    assert_eq!(replies, [1, 2, 1, 2]);
    assert_eq!([APP, GUEST, "node-1"].map(|owner| batch(owner, "/services/visits/batch").0), [200, 403, 403]);
    assert_eq!(post(&cluster, 1, "/batch", "", "\"tea\"").0, 403);
}

#[test]
fn the_openapi_document_shows_each_caller_only_what_it_may_use() {
    let (cluster, certificates) = market(1);
    let url = format!("https://{}/openapi.json", cluster.http(1).address().replace("127.0.0.1", "localhost"));
    let get_as = |owner| send(curl_as(&certificates.flags(owner)).arg(&url));
    let mentions = |owner| {
        let document = get_as(owner).1.to_string();
        ["prices", "orders", "totals", "visits", "\"Order\""].map(|name| document.contains(name))
    };
    assert_eq!(mentions(APP), [true; 5]);
    assert_eq!(mentions(GUEST), [true, false, false, false, false]);
    assert_eq!(get_as("node-1").0, 403);
    assert_eq!(cluster.http(1).get("/openapi.json").unwrap().status, 403);
}

/// Sends one record, until the cluster has decided on it.
async fn send_record(tls: Tls, node: &str, kind: ProposalKind, number: Number, payload: &[u8]) -> Outcome {
    let mut batch = Default::default();
    push_record(&mut batch, number, payload);
    let request = ProposeRequest {
        id: 7,
        is_divisible: false,
        kind,
        timeout_ms: 50_000,
        codec: Bincode::ID,
        count: 1,
        batch: batch.into(),
    };
    let open = ProposeOpen { cluster: Default::default(), group: 0, forwarded: false, incarnation: 0 };
    let endpoint = GrpcTransport::with_security(Security::Tls(tls)).endpoint(node);
    loop {
        let requests = stream::iter([request.clone()]).chain(stream::pending()).boxed();
        let reply = endpoint.propose(open, requests).await.unwrap().next().await.unwrap().unwrap();
        assert_eq!(reply.id, 7);
        if !matches!(
            reply.outcome,
            Outcome::Unknown { .. } | Outcome::NotCommitted(Refusal { retry: true, .. })
        ) {
            return reply.outcome;
        }
    }
}

#[test]
fn sessions_and_keys_work_through_each_node_but_only_for_their_owner() {
    let (cluster, certificates) = market(2);
    let runtime = Runtime::new().unwrap();
    for (owner, replies) in [(APP, [1, 2]), (GUEST, [3, 4])] {
        let through_second = runtime.block_on(async {
            let client = lovebird::connect_tls::<Visits>(certificates.tls(owner), [&cluster.nodes[1].raft]);
            let client = client.with_timeout(WAIT_TIMEOUT);
            let plain = client.propose_once(&OnceKey::plain("invoice").unbound(), "tea".into()).await;
            let numbered = client.propose_as(&Key { name: "web".into(), number: 1 }, "tea".into()).await;
            [plain.unwrap().reply, numbered.unwrap().reply]
        });
        assert_eq!(through_second, replies);
        // The route finds both keys. The numbered one is bound to a command, and so belongs to no request.
        let [plain, numbered] =
            ["invoice", "web/1"].map(|key| post_as(&cluster, &certificates.flags(owner), "/commands", key));
        assert_eq!((plain.1["reply"].as_u64(), numbered.0), (Some(replies[0]), 422));
    }

    let send = |owner, node: usize, kind, number, payload: Vec<u8>| {
        runtime.block_on(send_record(
            certificates.tls(owner),
            &cluster.nodes[node].raft,
            kind,
            number,
            &payload,
        ))
    };
    let opening = Opening { name: String::new(), expiry_ms: 600_000, order: Order::Ordered };
    let opened = send(APP, 0, ProposalKind::Openings, Number::NONE, Bincode::encode(&opening).unwrap());
    let Outcome::Committed { replies, .. } = opened else { panic!("{opened:?}") };
    let Ok(Opened::Session(session)) = Bincode::decode(&replies[5..]) else { panic!("no session") };
    let first_command = |owner, node| {
        let number = Number { session, sequence: 1, window: 0 };
        send(owner, node, ProposalKind::Commands, number, Bincode::encode(&"tea".to_owned()).unwrap())
    };
    assert_eq!(first_command(GUEST, 0), Outcome::Expired);
    for node in [0, 1] {
        assert!(matches!(first_command(APP, node), Outcome::Committed { first_index: 5, .. }));
    }
}
