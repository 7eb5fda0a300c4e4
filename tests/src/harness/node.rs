//! One node: its address and directory, its process while it runs, and its status.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use serde_json::Value;

use super::http::{Freshness, Http, Reply};
use super::ports;
use super::process::Process;
use super::wait::until;

/// A timeout that is long enough for every request that can succeed.
pub const LONG: Duration = Duration::from_secs(30);

/// A node's role, from its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
}

/// The answer to `GET /status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub role: Role,
    pub term: u64,
    pub leader: Option<u64>,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub first: u64,
    pub last: u64,
    pub members: Vec<(u64, String)>,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub joint: bool,
    /// The node's replicas of the groups that hold variables, by number. Without `--groups`, that is only the first group.
    pub groups: BTreeMap<usize, Replica>,
}

/// The status of one group on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    pub leads: bool,
    pub term: u64,
    pub leader: Option<u64>,
    pub applied: u64,
}

impl Replica {
    fn read(body: &Value) -> Replica {
        Replica {
            leads: body["role"] == "leader",
            term: body["term"].as_u64().unwrap(),
            leader: body["leader"].as_u64(),
            applied: body["applied"].as_u64().unwrap(),
        }
    }
}

impl Status {
    fn read(reply: &Reply) -> Status {
        assert_eq!(reply.status, 200, "expected a status, got {reply:?}");
        let number = |name| reply.number(name) as u64;
        let members = reply.body["members"].as_array().unwrap();
        let nodes = |name| {
            // Older builds do not send this list, so it may be missing.
            let nodes = reply.body[name].as_array().into_iter().flatten();
            nodes.map(|node| node.as_u64().unwrap()).collect()
        };
        Status {
            id: number("id"),
            role: match reply.text("role") {
                "leader" => Role::Leader,
                "follower" => Role::Follower,
                "candidate" => Role::Candidate,
                "learner" => Role::Learner,
                other => panic!("unknown role {other:?}"),
            },
            term: number("term"),
            leader: reply.body["leader"].as_u64(),
            committed: number("committed"),
            applied: number("applied"),
            snapshot: number("snapshot"),
            first: number("first"),
            last: number("last"),
            members: members
                .iter()
                .map(|member| {
                    (member["id"].as_u64().unwrap(), member["address"].as_str().unwrap().to_owned())
                })
                .collect(),
            voters: nodes("voters"),
            learners: nodes("learners"),
            joint: reply.body["joint"].as_bool().unwrap_or(false),
            groups: match reply.body["groups"].as_array() {
                Some(groups) => groups
                    .iter()
                    .map(|at| (at["group"].as_u64().unwrap() as usize, Replica::read(at)))
                    .collect(),
                None => [(0, Replica::read(&reply.body))].into(),
            },
        }
    }
}

/// A node. A test may change the arguments of a node. The node uses the new arguments from its next start on.
pub struct Node {
    pub id: u64,
    pub http: Http,
    pub raft: String,
    pub data: PathBuf,
    /// Values of `--peer`, one for each member.
    pub peers: Vec<(u64, String)>,
    /// Values of `--join`, which replace `--peer`.
    pub joins: Vec<String>,
    /// Value of `--cluster`.
    pub cluster: String,
    /// Further arguments.
    pub flags: Vec<String>,
    /// The program to run.
    pub program: PathBuf,
    /// A command that replaces itself with the program, such as `env` with its arguments. Usually empty.
    pub launcher: Vec<String>,
    pub process: Option<Process>,
    /// The file that receives the output of all processes of this node.
    pub output: PathBuf,
}

impl Node {
    /// A stopped node with free ports, which knows no other node yet. Its files are in `directory`.
    pub(super) fn new(id: u64, program: PathBuf, directory: &Path, flags: &[&str]) -> Node {
        Node {
            id,
            http: Http::new(ports::free_address()),
            raft: ports::free_address(),
            data: directory.join(id.to_string()),
            peers: Vec::new(),
            joins: Vec::new(),
            cluster: "test".to_owned(),
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            program,
            launcher: Vec::new(),
            process: None,
            output: directory.join(format!("node-{id}.log")),
        }
    }

    /// Replaces the further arguments with these, which are separated by spaces.
    pub fn set_flags(&mut self, flags: &str) {
        self.flags = flags.split_whitespace().map(str::to_owned).collect();
    }

    /// The command that starts the node.
    pub fn command(&self) -> Command {
        let mut line = self.launcher.iter().map(OsStr::new).chain([self.program.as_os_str()]);
        let mut command = Command::new(line.next().unwrap());
        command.args(line).args(["node", "--id", &self.id.to_string(), "--data"]).arg(&self.data);
        command.args(["--http", self.http.address(), "--raft", &self.raft, "--cluster", &self.cluster]);
        for (id, address) in &self.peers {
            command.args(["--peer", &format!("{id}={address}")]);
        }
        for address in &self.joins {
            command.args(["--join", address]);
        }
        command.args(&self.flags);
        // A node would refuse the variables that steer the tests.
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("LOVEBIRD_"))
        {
            command.env_remove(name);
        }
        command
    }

    pub fn start(&mut self) {
        assert!(self.process.is_none(), "node {} is running already", self.id);
        self.process = Some(Process::logged(&mut self.command(), &self.output));
    }

    #[track_caller]
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap_or_else(|| panic!("node {} is not running", self.id))
    }

    /// Kills the process with SIGKILL.
    #[track_caller]
    pub fn kill(&mut self) {
        self.process().kill();
        self.process = None;
    }

    /// Sends SIGTERM and waits until the process has ended.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        self.process().terminate();
        self.wait()
    }

    /// Waits until the process ends by itself.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        let status = self.process().wait();
        self.process = None;
        status
    }

    /// The output of the node's current process and of all its earlier processes.
    pub fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Starts the node and waits until it ends by itself with a failure. Returns its output.
    #[track_caller]
    pub fn refusal(&mut self) -> String {
        let before = self.output().len();
        self.start();
        let status = self.wait();
        let output = self.output()[before..].to_owned();
        assert!(!status.success(), "node {} should have failed, but succeeded; output: {output:?}", self.id);
        output
    }

    /// The node's status, or `None` if it does not answer.
    pub fn status(&self) -> Option<Status> {
        self.http.get("/status").ok().as_ref().map(Status::read)
    }

    /// The value of a metric, from the first line that contains `label`. `None` if the node does not answer.
    pub fn metric(&self, name: &str, label: &str) -> Option<f64> {
        let text = self.http.get_text("/metrics").ok()?;
        let line = text
            .lines()
            .find(|line| line.starts_with(&format!("lovebird_{name}{{")) && line.contains(label))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Waits until a metric has this value. The node updates most metrics only a few times per second.
    #[track_caller]
    pub fn wait_for_metric(&self, name: &str, label: &str, value: f64) {
        until(&format!("{name} is {value}"), || self.metric(name, label).filter(|found| *found == value));
    }

    /// Whether `GET /ready` succeeds now.
    pub fn is_ready(&self) -> bool {
        self.http.get("/ready").is_ok_and(|reply| reply.status == 200)
    }

    /// Waits until `GET /ready` has this status.
    #[track_caller]
    pub fn wait_for_readiness(&self, status: u16) {
        until(&format!("/ready is {status}"), || {
            self.http.get("/ready").ok().filter(|reply| reply.status == status)
        });
    }

    /// Waits until the node's output contains this text.
    #[track_caller]
    pub fn wait_for_line(&self, text: &str) {
        until(&format!("node {} logs {text:?}", self.id), || self.output().contains(text).then_some(()));
    }

    /// Reads from the node's local state.
    #[track_caller]
    pub fn stale(&self, variable: &str) -> (u64, i64) {
        self.http.read(variable, Freshness::Stale, LONG).unwrap().ok()
    }
}
