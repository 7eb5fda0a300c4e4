//! PostgreSQL as it runs in production. `.ci/run servers` runs these tests.

use std::fs;
use std::time::Duration;

use lovebird::feeds::FIRST;
use lovebird::feeds::conformance::check;
use lovebird_tests::harness::ports;
use lovebird_tests::harness::process::Process;
use lovebird_tests::in_memory::{Cluster, LONG, steady, until};

use super::servers::PostgresServer;
use super::sinks::{BAD, Store, in_postgres, postgres};
use lovebird_tests::services::shop::*;

async fn feeding(url: &str) -> Cluster<Shop> {
    let feed = sales(FIRST).dead_letters("refused").exactly_once("report", postgres(url));
    shop_with(&[feed]).with_config(steady()).started().await
}

async fn restart_after(server: &mut PostgresServer, line: &str) {
    server.crash();
    assert!(server.shell(line).status().unwrap().success(), "{line}");
    server.start().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_sslmode_checks_what_libpq_checks() {
    let mut server = PostgresServer::new().await;
    server.client().await.batch_execute("CREATE ROLE secure LOGIN SUPERUSER PASSWORD 'pw'").await.unwrap();
    let setup = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc'
        for ca in ca other; do $new -subj /CN=$ca -keyout $ca.key -out $ca.pem; done
        $new -CA ca.pem -CAkey ca.key -subj /CN=db -keyout data/server.key -out data/server.crt \
            -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE
        echo ssl=on >>data/postgresql.conf
        printf 'hostssl all secure all scram-sha-256\nhost all test all trust\n' >data/pg_hba.conf";
    restart_after(&mut server, setup).await;
    let cases = [
        ("127.0.0.1", "", None),
        ("127.0.0.1", "sslmode=require&channel_binding=require", None),
        ("127.0.0.1", "sslmode=verify-ca&sslrootcert=DIR/ca.pem", None),
        ("localhost", "sslmode=verify-full&sslrootcert=DIR/ca.pem", None),
        ("127.0.0.1", "sslmode=verify-full&sslrootcert=DIR/ca.pem", Some("not valid for name")),
        ("localhost", "sslmode=require&sslrootcert=DIR/other.pem", Some("UnknownIssuer")),
        ("localhost", "sslmode=verify-full", Some("UnknownIssuer")),
        ("localhost", "sslmode=disable", Some("no encryption")),
    ];
    let feeds = cases.iter().enumerate().map(|(number, (host, settings, _))| {
        let url = server.url().replace("test@127.0.0.1", &format!("secure:pw@{host}"));
        let settings = settings.replace("DIR", server.folder().to_str().unwrap());
        sales(FIRST).exactly_once(format!("case{number}"), postgres(&format!("{url}?{settings}")))
    });
    let cluster = shop_with(&Vec::from_iter(feeds)).with_config(steady()).started().await;
    cluster.client().propose(sell([7])).await.unwrap();
    for (number, (_, _, error)) in cases.into_iter().enumerate() {
        let is_decided = |at: &lovebird::feeds::GroupProgress| match error {
            Some(error) => at.last_error.as_ref().is_some_and(|text| text.contains(error)),
            None => at.cursor == 1,
        };
        until_feed(&cluster.operator(), &format!("case{number}"), 0, is_decided).await;
    }
    assert_eq!(in_postgres(&server).await[&0], [7; 4]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn the_sink_conforms_behind_a_pool_of_transactions() {
    let server = PostgresServer::new().await;
    let port = ports::free();
    // Each transaction meets a connection that has forgotten everything.
    let settings = format!(
        "[pgbouncer]\nlisten_addr=127.0.0.1\nlisten_port={port}\nunix_socket_dir=\nauth_type=any\n\
         pool_mode=transaction\nserver_reset_query_always=1\n[databases]\n"
    );
    fs::write(server.folder().join("head.ini"), settings).unwrap();
    let line = "echo postgres = host=127.0.0.1 port=$PGPORT user=test | cat head.ini - >pool.ini; exec /usr/sbin/pgbouncer pool.ini";
    let _pool = Process::spawn(&mut server.shell(line));
    until("PgBouncer listens", || std::net::TcpStream::connect(("127.0.0.1", port)).ok()).await;
    let url = format!("postgres://test@127.0.0.1:{port}/postgres");
    check(&Store(|| postgres(&url), async || in_postgres(&server).await, Some(BAD))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_plain_role_learns_what_it_needs_and_a_violated_constraint_gives_a_dead_letter() {
    let server = PostgresServer::new().await;
    let owner = server.client().await;
    let setup = "CREATE ROLE the_role LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC;
        CREATE TABLE sales (source int, number bigint CHECK (number < 9), place int GENERATED ALWAYS AS IDENTITY);
        GRANT INSERT ON sales TO the_role";
    owner.batch_execute(setup).await.unwrap();
    let cluster = feeding(&server.url().replace("test@", "the_role@")).await;
    cluster.client().propose_all(&[sell([1]), sell([2, BAD]), sell([3])]).await.unwrap();
    let error = until_feed(&cluster.operator(), "report", 0, |at| at.is_stopped).await.last_error.unwrap();
    owner.batch_execute(error.split_once("run: ").expect(&error).1).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(in_postgres(&server).await[&0], [1, 3]);
    let [letter] = &letters(&cluster).await[..] else { panic!("expected one letter") };
    assert!(letter.items == [2, BAD] && letter.error.contains("check constraint"), "{letter:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_idle_feed_refills_a_database_that_has_gone_back() {
    let mut server = PostgresServer::new().await;
    let cluster = feeding(&server.url()).await;
    for (number, line) in [(1, "cp -a data standby"), (2, "rm -r data; mv standby data")] {
        cluster.client().propose(sell([number])).await.unwrap();
        cluster.feeds_delivered().await;
        // The check that follows each last batch must not be the one that notices.
        tokio::time::sleep(Duration::from_secs(2)).await;
        restart_after(&mut server, line).await;
    }
    let refilled = async {
        while in_postgres(&server).await[&0] != [1, 2] {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(LONG, refilled).await.unwrap();
}
