//! Runs the tool as a process and reads its output.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::{Cluster, until};

/// Sets a long election timeout, because a node on a busy machine may be silent for a moment. If a node is silent for twice the election
/// timeout, the leader refuses all changes that need this node. The tool does not retry after such a refusal.
const FLAGS: [&str; 2] = ["--election-ms", "2000"];

/// A cluster with one node, which is the leader.
pub(crate) fn start() -> Cluster {
    // A founder waits three election timeouts before it forms a cluster. So the node gets the long timeout only at its second start.
    let mut cluster = Cluster::start_shared(1, &["--election-ms", "300"]);
    let node = cluster.node(1);
    node.wait_for_readiness(200);
    assert!(node.terminate().success());
    node.flags = FLAGS.map(str::to_owned).to_vec();
    node.start();
    node.wait_for_readiness(200);
    cluster
}

/// Starts another node, which waits to be added.
pub(crate) fn start_new_node(cluster: &mut Cluster) -> u64 {
    let id = cluster.newcomer(&FLAGS);
    cluster.node(id).start();
    until("the new node listens", || cluster.nodes[id as usize - 1].status());
    id
}

/// Output and exit code of a command.
#[derive(Debug)]
pub(crate) struct ToolOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl ToolOutput {
    /// Checks that the command has succeeded, and returns its standard output.
    #[track_caller]
    pub(crate) fn done(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }

    /// Checks that the command has failed, and returns its standard error.
    #[track_caller]
    pub(crate) fn refused(self) -> String {
        assert_eq!((self.code, self.out.as_str()), (1, ""), "{self:?}");
        self.err
    }
}

/// Runs the tool with these arguments, separated by spaces.
pub(crate) fn run(arguments: &str) -> ToolOutput {
    finish(command(arguments))
}

/// Runs another program with these arguments, separated by spaces.
pub(crate) fn run_program(program: impl AsRef<OsStr>, arguments: &str) -> ToolOutput {
    let mut command = Command::new(program);
    command.args(arguments.split_whitespace());
    finish(command)
}

/// Runs a program to its end.
pub(crate) fn finish(mut command: Command) -> ToolOutput {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    ToolOutput { code: output.status.code().unwrap(), out: text(output.stdout), err: text(output.stderr) }
}

pub(crate) fn command(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lovebird"));
    command.args(arguments.split_whitespace()).stdin(Stdio::null());
    command
}

/// Starts the tool in the background.
pub(crate) fn spawn(cluster: &Cluster, arguments: &str) -> Process {
    Process::logged(&mut command(arguments), &cluster.directory().join("tool.log"))
}

/// The lines of JSON that a command prints.
#[track_caller]
pub(crate) fn json_lines(out: &str) -> Vec<Value> {
    let parse =
        |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{line:?} is not JSON: {error}"));
    out.lines().map(parse).collect()
}

/// The answer of a command with `--json`. The answer is the last line; the earlier lines report progress.
#[track_caller]
pub(crate) fn json(arguments: &str) -> Value {
    let mut lines = json_lines(&run(&format!("{arguments} --json")).done());
    let answer = lines.pop().expect("a command prints an answer");
    assert!(lines.iter().all(|line| line["progress"].is_object()), "{lines:?} is progress");
    answer
}

/// The `--node` arguments for these nodes.
pub(crate) fn at(cluster: &Cluster, ids: &[u64]) -> String {
    let nodes: Vec<String> = ids.iter().map(|id| format!("--node {}", address(cluster, *id))).collect();
    nodes.join(" ")
}

pub(crate) fn address(cluster: &Cluster, id: u64) -> &str {
    &cluster.nodes[id as usize - 1].raft
}

/// Returns the ids of all members whose field `standing` has this value. `members` is the output of `members --json`.
#[track_caller]
pub(crate) fn standing(members: &Value, standing: &str) -> Vec<u64> {
    let all = members["members"].as_array().unwrap().iter();
    all.filter(|member| member["standing"] == standing)
        .map(|member| member["node"].as_u64().unwrap())
        .collect()
}

/// Returns the names of all files in a directory, except the files that belong to nodes.
pub(crate) fn files(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.retain(|name| !name.starts_with("node-") && name.parse::<u64>().is_err());
    names.sort();
    names
}
