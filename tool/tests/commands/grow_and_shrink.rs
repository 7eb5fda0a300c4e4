//! A cluster grows from one node to five and shrinks again. The test uses all commands that an operator needs for this.

use std::fs;

use serde_json::Value;

use crate::support::{address, at, files, json, run, standing, start, start_new_node};
use lovebird_tests::harness::{Cluster, until};

/// The cluster, and the sum of the numbers that were added to `x`.
struct Scenario {
    cluster: Cluster,
    sum: i64,
}

impl Scenario {
    /// Runs `members` with the addresses of the nodes `ids`, and returns the JSON output.
    #[track_caller]
    fn members(&self, ids: &[u64]) -> Value {
        json(&format!("members {}", at(&self.cluster, ids)))
    }

    /// Checks that these nodes are the voters, that no change is in progress, and that each voter has all earlier writes. Then sends one
    /// more write.
    #[track_caller]
    fn check(&mut self, voters: &[u64]) {
        let members = self.members(voters);
        assert_eq!(standing(&members, "voter"), voters, "{members}");
        assert_eq!(members["members"].as_array().unwrap().len(), voters.len(), "{members}");
        assert_eq!(members["changing"], false);
        for id in voters {
            assert_eq!(self.cluster.read(*id, "x").1, self.sum, "at node {id}");
        }
        self.sum += 1;
        assert_eq!(self.cluster.propose(voters[0], "x+=1").1, self.sum);
    }

    /// Runs a command with the addresses of the nodes `ids`. The command must print the text `says`, then the new membership version, and
    /// then a command that checks the result.
    #[track_caller]
    fn run_command(&self, command: &str, ids: &[u64], says: &str) {
        let nodes = at(&self.cluster, ids);
        let out = run(&format!("{command} {nodes}")).done();
        let version = self.members(ids)["version"].as_str().unwrap().to_owned();
        assert_eq!(out, format!("{says} (membership {version}).\nCheck: lovebird members {nodes}\n"));
    }

    #[track_caller]
    fn add(&mut self, ids: &[u64]) {
        let id = start_new_node(&mut self.cluster);
        let address = address(&self.cluster, id).to_owned();
        self.run_command(&format!("add {id}={address}"), ids, &format!("Node {id} votes now"));
        self.check(&(1..=id).collect::<Vec<u64>>());
    }

    /// Checks that a removed node ends by itself.
    #[track_caller]
    fn has_ended(&mut self, id: u64) {
        assert!(!self.cluster.node(id).wait().success());
        assert!(self.cluster.nodes[id as usize - 1].output().contains("removed"));
    }
}

#[test]
#[ignore = "slow"]
fn from_one_node_to_five_and_back() {
    let mut scenario = Scenario { cluster: start(), sum: 0 };
    scenario.check(&[1]);
    scenario.add(&[1]);
    scenario.add(&[1]);
    replace_disk(&mut scenario);
    scenario.add(&[2, 3]);
    scenario.add(&[4]);
    transfer_leadership(&mut scenario);
    export_state(&mut scenario);

    // Removes the leader, which hands its leadership over first. The tool knows only the leader and one other node.
    let leader = scenario.cluster.leader();
    let stay: Vec<u64> = (1..=5).filter(|id| *id != leader).collect();
    scenario.run_command(
        &format!("remove {leader}"),
        &[leader, stay[0]],
        &format!("Node {leader} was removed; its process stops by itself"),
    );
    scenario.has_ended(leader);
    scenario.check(&stay);

    let three = [stay[0], stay[2], stay[3]];
    let [a, b, c] = three;
    scenario.run_command(
        &format!("voters {a},{b},{c}"),
        &stay,
        &format!("Only nodes {a}, {b} and {c} vote now"),
    );
    scenario.has_ended(stay[1]);
    scenario.check(&three);

    replace_node(&mut scenario, three);
}

/// Kills node 2, deletes its directory, and replaces the disk.
fn replace_disk(scenario: &mut Scenario) {
    let life = |scenario: &Scenario| scenario.members(&[1, 3])["members"][1]["incarnation"].clone();
    let before = life(scenario);
    let node = scenario.cluster.node(2);
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
    node.flags.push("--replace".to_owned());
    node.start();
    until("node 2 is a voter again", || {
        let members = scenario.members(&[1, 3]);
        (standing(&members, "voter") == [1, 2, 3] && members["members"].as_array()?.len() == 3)
            .then_some(())
            .filter(|()| members["members"][1]["incarnation"] != before && members["changing"] == false)
    });
    scenario.cluster.agree(&["x".to_owned()]);
    scenario.check(&[1, 2, 3]);
}

fn transfer_leadership(scenario: &mut Scenario) {
    let all = [1, 2, 3, 4, 5];
    let leader = scenario.cluster.leader();
    let heir = scenario.cluster.others(leader)[2];
    let nodes = at(&scenario.cluster, &all);
    for _ in 0..2 {
        // In the second round, this node is already the leader, but the output must be the same.
        let out = run(&format!("transfer {heir} {nodes}")).done();
        assert_eq!(out, format!("Node {heir} leads now.\nCheck: lovebird status {nodes}\n"));
        assert_eq!(json(&format!("status {nodes}"))["leader"]["node"], heir);
    }
    let next = json(&format!("transfer {nodes}"))["leader"].as_u64().unwrap();
    assert_ne!(next, heir);
    scenario.check(&all);
}

fn export_state(scenario: &mut Scenario) {
    let node = at(&scenario.cluster, &[5]);
    let address = address(&scenario.cluster, 5).to_owned();
    let applied = scenario.cluster.agree(&["x".to_owned()]).0;
    let out = run(&format!("snapshot {node}")).done();
    assert_eq!(
        out,
        format!(
            "The node at {address} has a snapshot of the log up to index {applied}.\nCheck: lovebird status {node}\n"
        )
    );
    until("the status shows the snapshot", || {
        (json(&format!("status {node}"))["nodes"][0]["status"]["snapshot"] == applied).then_some(())
    });
    let path = scenario.cluster.directory().join("state");
    let file = path.display();
    let out = run(&format!("export {file} {node}")).done();
    let size = fs::metadata(&path).unwrap().len();
    assert_eq!(
        out,
        format!(
            "The state of the node at {address} as of log index {applied} is in {file} ({size} bytes, verified).\n\
             Check: ls -l {file}\n"
        )
    );
    // Compares the export with the node's own snapshot file. Each group of a node has its own directory.
    let snapshots = scenario.cluster.node(5).data.join("snapshots");
    let groups =
        fs::read_dir(snapshots).unwrap().map(|group| group.unwrap().path()).filter(|path| path.is_dir());
    let mut files_of = groups.flat_map(|group| fs::read_dir(group).unwrap()).map(|file| file.unwrap().path());
    let exported = fs::read(&path).unwrap();
    assert!(files_of.any(|snapshot| fs::read(snapshot).unwrap() == exported));
    assert_eq!(files(scenario.cluster.directory()), ["state"]);
    scenario.check(&[1, 2, 3, 4, 5]);
}

/// A sixth node joins as a learner, is promoted, is removed, and then replaces another node.
fn replace_node(scenario: &mut Scenario, [a, b, c]: [u64; 3]) {
    let id = start_new_node(&mut scenario.cluster);
    let place = format!("{id}={}", address(&scenario.cluster, id));
    scenario.run_command(
        &format!("add {place} --learner"),
        &[a],
        &format!("Node {id} is a learner now, and holds the log"),
    );
    assert_eq!(standing(&scenario.members(&[id]), "learner"), [id]);
    assert_eq!(scenario.cluster.read(id, "x").1, scenario.sum);
    scenario.run_command(&format!("promote {id}"), &[id], &format!("Node {id} votes now"));
    scenario.check(&[a, b, c, id]);
    scenario.run_command(
        &format!("move {place}"),
        &[a],
        &format!("Node {id} is at {} now", address(&scenario.cluster, id)),
    );

    let next = start_new_node(&mut scenario.cluster);
    let place = format!("{next}={}", address(&scenario.cluster, next));
    scenario.run_command(
        &format!("replace {id} {place}"),
        &[a, b],
        &format!("Node {next} has replaced node {id}, which was removed"),
    );
    scenario.has_ended(id);
    scenario.check(&[a, b, c, next]);
}
