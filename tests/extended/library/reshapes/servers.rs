//! The built-in server on data of another shape.

use std::process::Command;

use lovebird_tests::harness::{Cluster, Node, program, until};

const DEPOSIT: &str = r#"{"Deposit":{"account":"ada","cents":1}}"#;

/// Each set of flags has its own file for the output.
fn start(server: &mut Node, flags: &str) {
    server.set_flags(&format!("--sink {} {flags}", server.data.with_file_name("sink").display()));
    server.output.set_file_name(format!("{flags}.log"));
    server.start();
}

fn deposit(server: &Node, key: &str) -> i64 {
    let send = || server.http.post_keyed("/commands", key, DEPOSIT).ok().filter(|reply| reply.status == 200);
    until("the server takes a command", send).number("index")
}

#[test]
#[ignore = "slow"]
fn a_server_refuses_another_shape_but_can_serve_a_new_name_beside_the_old_one() {
    let mut cluster = Cluster::of("reported_wallet", 1, &[]);
    let server = cluster.node(1);
    start(server, "--in-memory");
    assert_eq!(deposit(server, "first"), 1);
    server.kill();

    for flags in ["--groups=1", "--in-memory --groups=2"] {
        start(server, flags);
        server.wait_for_line("reshape");
        server.kill();
        let output = server.output();
        assert!(!output.contains("--fresh") && !output.contains("repair the disk"), "{output}");
    }

    start(server, "--in-memory");
    assert_eq!((deposit(server, "first"), deposit(server, "second")), (1, 2));
    server.kill();
    start(server, "--in-memory --served=others");
    assert_eq!(deposit(server, "third"), 1);
}

#[test]
#[ignore = "slow"]
fn going_back_asks_to_reset_the_feed_with_a_sink_and_no_link() {
    let mut cluster = Cluster::of("reported_wallet", 1, &[]);
    let folder = cluster.directory().to_owned();
    let server = cluster.node(1);
    start(server, "--groups=1");
    deposit(server, "first");
    let reshape = |flags: &str| {
        let line = format!("reshape --cluster test --sink sink --node {} {flags}", server.raft);
        let mut command = Command::new(program::named("reported_wallet"));
        let output = command.args(line.split(' ')).current_dir(&folder).output().unwrap();
        eprintln!("{}", String::from_utf8_lossy(&output.stderr));
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    // A reshape refuses a cluster whose feeds have not begun yet.
    until("the reshape has finished", || reshape("--groups=2 --data=new"));

    let advice = reshape("--go-back").unwrap();
    let resets: Vec<&str> = advice.lines().filter(|line| line.contains("feeds reset")).collect();
    assert_eq!(resets, ["  lovebird feeds reset report --from now --even-healthy"]);
    let (before_commands, _) = advice.split_once(resets[0]).unwrap();
    assert!(
        before_commands.contains("mirrors a table, reset it with `--from state --even-healthy`"),
        "{advice}"
    );
    assert!(advice.contains("Do not reset links"), "{advice}");
}
