//! Rolling upgrades and rollbacks of three processes under load.
//!
//! The nodes take snapshots only when a test asks for one. So each test knows which build has written a snapshot, and at which version. With many
//! groups, the steps follow one of them, `variables/0`. The load and the restarts reach all groups.

mod service;
mod releases;

use std::path::PathBuf;

use lovebird::shards::GroupId;
use lovebird::status::{Role, Status};
use lovebird_tests::harness::{Cluster, Layout, until};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::{address, at, json, json_lines, run, standing};

const NODES: [u64; 3] = [1, 2, 3];

/// A program, and the arguments that choose its build.
struct Build {
    program: PathBuf,
    flags: &'static str,
}

/// A cluster of three nodes, and the steps of an operator who upgrades it.
struct Deployment {
    runtime: Runtime,
    cluster: Cluster,
}

impl Deployment {
    fn start(build: &Build) -> Self {
        Deployment::start_with(build, Layout::OneGroup)
    }

    fn start_with(build: &Build, layout: Layout) -> Self {
        let mut cluster = Cluster::stopped_shared(3, &[]);
        cluster.layout = layout;
        let mut deployment = Deployment { runtime: Runtime::new().unwrap(), cluster };
        for id in NODES {
            deployment.install(id, build);
        }
        deployment.cluster.start_all();
        // Before its first version entry, a cluster has version 0 of the library.
        for id in NODES {
            deployment.wait_for(id, "has formed the cluster", |status| {
                status.leader.is_some() && status.versions.library > 0
            });
        }
        deployment
    }

    /// Makes the node run this build from its next start on.
    fn install(&mut self, id: u64, build: &Build) {
        let flags = format!("--keep-records 5 --election-ms 1000 {}", build.flags);
        let flags = self.cluster.layout.flags(&flags.split_whitespace().collect::<Vec<_>>());
        let node = self.cluster.node(id);
        node.program = build.program.clone();
        node.flags = flags.into_iter().map(str::to_owned).collect();
    }

    /// The id of the group that the steps follow.
    fn group(&self) -> GroupId {
        if self.cluster.layout == Layout::OneGroup { 0 } else { 2 }
    }

    /// The tool's option for that group.
    fn group_option(&self) -> &str {
        if self.group() == 0 { "" } else { "--group variables/0" }
    }

    #[track_caller]
    fn wait_for(&self, id: u64, what: &str, condition: impl Fn(&Status) -> bool) -> Status {
        let _entered = self.runtime.enter();
        let operator = lovebird::operate([address(&self.cluster, id)]).for_group(self.group());
        until(&format!("node {id} {what}"), || {
            self.runtime.block_on(operator.statuses()).pop()?.1.ok().filter(&condition)
        })
    }

    /// The highest log index that one of the other two nodes holds.
    fn last_index_without(&self, id: u64) -> u64 {
        let last = |other| self.wait_for(other, "answers", |_| true).last;
        self.cluster.others(id).into_iter().map(last).max().unwrap()
    }

    #[track_caller]
    fn stop(&mut self, id: u64) {
        assert!(self.cluster.node(id).terminate().success(), "node {id} has failed");
    }

    /// Starts a stopped node. Waits until it has applied a record that came after its start, so the cluster must be under load.
    #[track_caller]
    fn resume(&mut self, id: u64, build: &Build) {
        let last = self.last_index_without(id);
        self.install(id, build);
        self.cluster.node(id).start();
        self.wait_for(id, "has caught up", |status| status.applied > last);
    }

    /// Restarts a node with another build. That build must read a snapshot of the present one, and the records after the snapshot.
    #[track_caller]
    fn switch(&mut self, id: u64, build: &Build) {
        let snapshot = self.snapshot(id);
        self.wait_for(id, "is past its snapshot", |status| status.applied > snapshot);
        self.stop(id);
        self.resume(id, build);
    }

    /// Keeps a node down until the other two have purged the records that it needs. Then only their snapshot can bring it back.
    #[track_caller]
    fn catch_up_by_snapshot(&mut self, id: u64, build: &Build) {
        self.stop(id);
        let held = self.last_index_without(id);
        for other in self.cluster.others(id) {
            until("the missing records are purged", || {
                self.wait_for(other, "has more records", |status| status.applied > held + 20);
                self.snapshot(other);
                (self.wait_for(other, "answers", |_| true).first > held + 10).then_some(())
            });
        }
        self.resume(id, build);
        self.wait_for(id, "has the snapshot of another node", |status| status.snapshot > held);
    }

    /// Starts a stopped node with a build that is too old. Checks that the last words of the node ask for an upgrade, and give this reason.
    #[track_caller]
    fn assert_outdated(&mut self, id: u64, build: &Build, reason: &str) {
        self.install(id, build);
        let output = self.cluster.node(id).refusal();
        let last = output.lines().last().unwrap();
        assert!(last.contains(reason) && last.ends_with("upgrade this node"), "{output}");
    }

    /// Takes a snapshot on one node, and returns its log index.
    #[track_caller]
    fn snapshot(&self, id: u64) -> u64 {
        json(&format!("snapshot {} {}", self.group_option(), at(&self.cluster, &[id])))["index"]
            .as_u64()
            .unwrap()
    }

    /// Makes this node the leader, and waits until it has committed a record.
    #[track_caller]
    fn lead(&self, id: u64) {
        // The leader refuses a successor that was silent for a while, which happens on a busy machine.
        until(&format!("node {id} leads"), || {
            (run(&self.tool(&format!("transfer {id}"))).code == 0).then_some(())
        });
        let last = self.last_index_without(id);
        self.wait_for(id, "commits a record", |status| status.applied > last);
    }

    /// Makes `winner` the leader by an election, in which it needs the vote of `voter`.
    #[track_caller]
    fn elect(&mut self, winner: u64, voter: u64) {
        let third = NODES.into_iter().find(|id| ![winner, voter].contains(id)).unwrap();
        self.lead(third);
        // The voter misses a committed record, so it cannot win. The leader is killed, so it hands nothing over.
        self.stop(voter);
        let held = self.last_index_without(voter);
        let term = self.wait_for(winner, "is ahead", |status| status.applied > held).term;
        self.cluster.node(third).kill();
        self.cluster.node(voter).start();
        let last = self
            .wait_for(winner, "is elected", |status| status.role == Role::Leader && status.term > term)
            .last;
        self.wait_for(voter, "follows", |status| status.applied > last);
        self.cluster.node(third).start();
        self.wait_for(third, "has caught up", |status| status.applied > last);
    }

    /// The arguments of the tool for this command, with the addresses of all nodes.
    fn tool(&self, command: &str) -> String {
        format!("{command} {} {}", self.group_option(), at(&self.cluster, &NODES))
    }

    #[track_caller]
    fn versions(&self) -> Value {
        json(&self.tool("versions"))
    }
}
