//! The built-in server on data of another shape.

use std::path::Path;

use lovebird_tests::harness::http::Http;
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::wait::until;
use lovebird_tests::harness::{ports, program};

const DEPOSIT: &str = r#"{"Deposit":{"account":"ada","cents":1}}"#;

fn start(folder: &Path, raft: &str, http: &Http, flags: &str) -> Process {
    let (path, http) = (folder.display(), http.address());
    let line = format!(
        "node --id 1 --raft {raft} --peer 1={raft} --http {http} --data {path}/data --sink {path}/sink {flags}"
    );
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    Process::start(&program::named("reported_wallet"), &arguments, &folder.join(format!("{flags}.log")))
}

fn deposit(http: &Http, key: &str) -> i64 {
    let send = || http.post_keyed("/commands", key, DEPOSIT).ok().filter(|reply| reply.status == 200);
    until("the server takes a command", send).number("index")
}

#[test]
#[ignore = "slow"]
fn a_server_refuses_another_shape_but_can_serve_a_new_name_beside_the_old_one() {
    let (folder, raft, http) =
        (tempfile::tempdir().unwrap(), ports::free_address(), Http::new(ports::free_address()));
    let mut server = start(folder.path(), &raft, &http, "--in-memory");
    assert_eq!(deposit(&http, "first"), 1);
    server.kill();

    for flags in ["--groups=1", "--in-memory --groups=2"] {
        let mut server = start(folder.path(), &raft, &http, flags);
        until("the server names the reshape", || server.output().contains("reshape").then_some(()));
        server.kill();
        let output = server.output();
        assert!(!output.contains("--fresh") && !output.contains("repair the disk"), "{output}");
    }

    let mut server = start(folder.path(), &raft, &http, "--in-memory");
    assert_eq!((deposit(&http, "first"), deposit(&http, "second")), (1, 2));
    server.kill();
    let _server = start(folder.path(), &raft, &http, "--in-memory --served=others");
    assert_eq!(deposit(&http, "third"), 1);
}
