//! `lovebird audit`, `lovebird history`, and the debugger of the arithmetic example.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use lovebird::settings::{Audit, Config};
use lovebird::{Context, StateMachine};
use lovebird_tests::harness::{Cluster, ports, program, until};
use serde_json::json;

use crate::support::{ToolOutput, at, json, json_lines, run, run_program};

const GUIDE: &str =
    concat!(include_str!("../../../docs/guide/history.md"), include_str!("../../../docs/audit.md"));

/// Runs `arithmetic history` with these arguments, separated by spaces.
fn debug(arguments: &str) -> ToolOutput {
    run_program(program::arithmetic(), &format!("history {arguments}"))
}

/// Flips a bit wherever the memory of a running node holds this number.
fn flip_bit(cluster: &mut Cluster, node: u64, number: i64) {
    let process = format!("/proc/{}", cluster.node(node).process().id());
    let memory = File::options().read(true).write(true).open(format!("{process}/mem")).unwrap();
    let mut flipped = 0;
    for region in
        fs::read_to_string(format!("{process}/maps")).unwrap().lines().filter(|line| line.contains(" rw-p "))
    {
        let (start, end) = region.split_once(' ').unwrap().0.split_once('-').unwrap();
        let [start, end] = [start, end].map(|text| u64::from_str_radix(text, 16).unwrap());
        // Larger regions are stacks and buffers.
        let mut bytes = vec![0; if end - start <= 4 << 20 { (end - start) as usize } else { 0 }];
        let read = memory.read_at(&mut bytes, start).unwrap_or(0);
        for place in
            (0..read / 8).map(|word| word * 8).filter(|place| bytes[*place..][..8] == number.to_ne_bytes())
        {
            memory.write_all_at(&(number ^ 8).to_ne_bytes(), start + place as u64).unwrap();
            flipped += 1;
        }
    }
    assert!(flipped > 0);
}

/// Waits until node 3 has applied a value, and then flips a bit of it.
fn damage(cluster: &mut Cluster, variable: &str, value: i64) {
    until("node 3 has the value", || (cluster.nodes[2].stale(variable).1 == value).then_some(()));
    flip_bit(cluster, 3, value);
    assert_eq!(cluster.nodes[2].stale(variable).1, value ^ 8);
}

/// The commands in the guide, each with its output.
fn transcript() -> Vec<(&'static str, String)> {
    let mut commands: Vec<(&str, String)> = Vec::new();
    for block in GUIDE.split("```text\n").skip(1).map(|rest| rest.split_once("```").unwrap().0) {
        for line in block.lines() {
            match line.strip_prefix("$ ") {
                Some(command) => commands.push((command, String::new())),
                None => commands.last_mut().unwrap().1 += &format!("{line}\n"),
            }
        }
    }
    commands
}

fn without_times(text: &str) -> Vec<&str> {
    text.lines()
        .map(|line| if line.ends_with(" UTC") { line.split_once(',').unwrap().0 } else { line })
        .collect()
}

#[test]
#[ignore = "slow"]
fn the_incident_of_the_guide_goes_as_it_is_written() {
    let mut cluster = Cluster::start_shared(3, &["--no-repair"]);
    let node = at(&cluster, &[1]);
    run(&format!("transfer 1 {node}")).done();
    assert_eq!(transcript().len(), 15);
    for (command, expected) in transcript() {
        let data = cluster.nodes[1].data.display().to_string();
        let command = command.replace("--node 127.0.0.1:7001", &node).replace("data/2", &data);
        let output = match command.split('\'').collect::<Vec<_>>()[..] {
            ["curl -d ", statement, _] => {
                if statement == "cents+=1" {
                    damage(&mut cluster, "cents", 7_300_000_100);
                }
                cluster.http(1).statement(statement).unwrap().body.to_string()
            }
            ["curl ", url, _] => {
                cluster.http(2).get(url.split_once(":8002").unwrap().1).unwrap().body.to_string()
            }
            _ if command.starts_with("lovebird ") => {
                cluster.nodes[2].wait_for_metric("diverged", "", 1.0);
                let output = run(command.trim_start_matches("lovebird "));
                assert!(
                    output.code == 1 && output.err.ends_with("error: the replicas differ\n"),
                    "{output:?}"
                );
                // Nodes 1 and 2 are equal, and the report names the one that node 3 has asked first.
                output.out.replace("ode 2", "ode 1").replace(&node, "--node 127.0.0.1:7001")
            }
            _ => {
                until("node 2 has the records", || (cluster.nodes[1].stale("stock").0 >= 6).then_some(()));
                debug(command.trim_start_matches("arithmetic history ")).done()
            }
        };
        assert_eq!(without_times(&output), without_times(&expected), "{command}");
    }
    cluster.nodes[2].wait_for_line("differs from a majority at record 7, and has stopped serving");
    assert_eq!(cluster.http(3).get("/variables/cents?read=stale&timeout_ms=200").unwrap().status, 503);
    assert!(run(&format!("top --once {node}")).done().contains("differs from a majority at record 7"));

    // A restart loses the node's finding. But the node stays up, and the audit still knows that it does not serve.
    cluster.node(3).terminate();
    cluster.node(3).start();
    cluster.nodes[2].wait_for_readiness(503);
    cluster.nodes[2].wait_for_metric("diverged", "", 1.0);
    let output = run(&format!("audit {node}"));
    assert!(output.code == 1 && output.out.contains("Node 3 does not serve"), "{output:?}");
    assert!(output.out.contains("`lovebird repair 3") && !output.out.contains("still serv"), "{output:?}");

    run(&format!("repair 3 {node}")).done();
    cluster.node(3).wait_for_readiness(200);
    assert_eq!(cluster.agree(&["cents".to_owned()]), (7, vec![7_300_000_101]));
    until("the finding has gone", || (run(&format!("audit {node}")).code == 0).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_replica_of_one_group_is_stopped_and_named() {
    let mut cluster = Cluster::start_shared(3, &["--groups", "4", "--no-repair"]);
    let (node, group) = (at(&cluster, &[1]), format!("variables/{}", lovebird::shards::group_of(b"x", 4)));
    cluster.propose_with_retries(1, "x+=73000001");
    cluster.propose(1, "x*=100");
    let answer = json(&format!("audit {node}"));
    assert_eq!((&answer["difference"], &answer["groups"]), (&json!(null), &json!([])));
    damage(&mut cluster, "x", 7_300_000_100);
    cluster.propose(1, "x+=1");
    cluster.nodes[2].wait_for_metric("diverged", "", 1.0);
    let output = run(&format!("audit {node}"));
    assert!(output.code == 1 && output.out.contains(&format!("audit {node} --group {group}")), "{output:?}");
    let answer = json_lines(&run(&format!("audit {node} --group {group} --json")).out).pop().unwrap();
    assert_eq!((&answer["difference"]["first"], &answer["stopped"]), (&json!(3), &json!([3])), "{answer}");
    // Scripts rely on these fields, and only a real difference shows them.
    for field in ["last", "of_state", "command", "outcomes/1/node", "outcomes/1/outcome"] {
        assert!(
            answer["difference"].pointer(&format!("/{field}")).is_some(),
            "{field} is missing in {answer}"
        );
    }
    assert_eq!((&answer["states"]["cut"], answer["states"]["index"].is_u64()), (&json!(false), true));
    assert!(answer["states"]["difference"].as_str().unwrap().contains("7300000109"), "{answer}");
    assert_eq!(cluster.read(1, "x").1, 7_300_000_101);
    let data = cluster.nodes[0].data.display().to_string();
    for place in [node, format!("--data {data}")] {
        assert_eq!(debug(&format!("at 1 x --group {group} {place}")).done(), "73000001\n");
        assert!(debug(&format!("blame x {place}")).refused().contains("such as --group variables/0"));
    }
}

#[test]
fn the_debugger_reads_a_stopped_node_and_an_exported_file() {
    let mut cluster = Cluster::start_shared(1, &["--history-hours", "1", "--keep-records", "0"]);
    let (node, file) = (at(&cluster, &[1]), cluster.directory().join("export").display().to_string());
    for value in 1..=9 {
        cluster.propose_with_retries(1, &format!("{}+={value}", if value == 2 { "y" } else { "x" }));
        if value % 3 == 0 {
            run(&format!("snapshot {node}")).done();
        }
    }
    run(&format!("export {file} {node}")).done();
    let kept = &json(&format!("history {node}"))["nodes"][0];
    assert_eq!([&kept["first"], &kept["last"], &kept["snapshots"]], [0, 9, 3]);
    assert_eq!(cluster.http(1).get("/variables/x?at=1&read=stale").unwrap().status, 400);
    assert_eq!(cluster.http(1).post("/?at=1", "x+=1").unwrap().status, 400);
    assert!(cluster.node(1).terminate().success());

    let data = format!("--data {}", cluster.nodes[0].data.display());
    assert_eq!(debug(&data).done(), "The states at the log indexes 0 to 9 are kept.\n");
    assert_eq!(debug(&format!("at 5 x {data}")).done(), "13\n");
    assert!(debug(&format!("blame y {data}")).done().starts_with("record 2, "));
    assert_eq!(debug(&format!("blame z {data}")).done(), "The answer has been 0 from the beginning.\n");
    assert!(debug(&format!("at 10 {data}")).refused().contains("there is no record 10: the last one is 9"));
    assert_eq!(debug(&format!("at last --file {file}")).done(), debug(&format!("at 9 {data}")).done());
    assert!(debug(&format!("at 8 --file {file}")).refused().contains("their history begins at 9"));
    assert_eq!(debug(&format!("at x {data}")).code, 2);

    cluster.node(1).flags = ["--keep-records", "0"].map(str::to_owned).to_vec();
    cluster.node(1).start();
    cluster.propose_with_retries(1, "x+=10");
    run(&format!("snapshot {node}")).done();
    let reply = cluster.http(1).get("/variables/x?at=5").unwrap();
    assert_eq!((reply.status, reply.number("first")), (410, 10));

    cluster.propose(1, "x*=0");
    cluster.node(1).kill();
    let output = debug(&format!("blame x {data}"));
    assert!(
        output.out.starts_with("record 11, ") || output.err.contains("committed: 1. --whole-log"),
        "{output:?}"
    );
    assert!(debug(&format!("blame x --whole-log {data}")).done().starts_with("record 11, "));
}

/// Replies with a `HashMap` to the command `true`.
struct Unordered;

impl StateMachine for Unordered {
    type Command = bool;
    type Reply = HashMap<u8, ()>;
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn apply(&mut self, _: &Context, is_large: bool) -> Self::Reply {
        (0..if is_large { 50 } else { 1 }).map(|key| (key, ())).collect()
    }
    fn query(&self, _: &Context, (): ()) {}
    fn snapshot(&self, _version: u32) {}
    fn restore(&mut self, _version: u32, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn replays_find_the_record_with_a_hash_map_even_if_the_nodes_do_not_audit() {
    let mut cluster = lovebird::testing::Cluster::new(3, |_| Unordered)
        .with_config(Config::default())
        .on_machine(tempfile::tempdir().unwrap(), ports::free_address, |_, builder| {
            builder.audit(Audit::Off).build_id("one")
        })
        .started()
        .await;
    let client = cluster.node(1).client().with_timeout(lovebird_tests::in_memory::LONG);
    for index in 1..=40 {
        client.propose([23, 31].contains(&index)).await.unwrap();
    }
    client.subscribe(7).register("billing").await.unwrap();
    let node = format!("--node {}", cluster.address(1));
    cluster.applied(40).await;
    tokio::task::block_in_place(|| {
        let output = run(&format!("audit {node}"));
        let parts = [
            "first differ at record 23.\n  command  true\n",
            "All nodes still serve",
            "Look for a `HashMap`",
        ];
        assert!(output.code == 1 && parts.iter().all(|part| output.out.contains(part)), "{output:?}");
        let text = run(&format!("history {node}")).done();
        assert!(text.ends_with("subscriber  next record  behind\nbilling     7            34\n"), "{text}");
        let subscriber = &json(&format!("history {node}"))["subscribers"][0];
        assert_eq!((&subscriber["name"], &subscriber["next"]), (&json!("billing"), &json!(7)));
        assert_eq!(json(&format!("history --forget billing {node}"))["subscribers"], json!([]));
    });
    cluster.kill_all().await;
}
