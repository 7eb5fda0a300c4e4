//! Runs the programs of other projects: finds a program, starts its processes, waits until they serve, and always ends them.

use std::error::Error;
use std::fmt::Write;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;

use crate::process::Process;
use crate::system::{Client, Outcome, System, Target};

/// Timeout for the start of a system.
const START_MAX: Duration = Duration::from_secs(60);

/// Timeout for one attempt to use a system that is starting. Without a timeout, the attempt could wait for ever, because a request that is
/// sent before the first election may never get an answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of a call. It is far longer than any call takes. If a call has no answer by then, the answer is lost.
pub(super) const CALL_MAX: Duration = Duration::from_secs(30);

/// A key that no caller of the load uses.
const UNUSED_KEY: u32 = u32::MAX;

/// Number of log lines in an error message.
const LINES_MAX: usize = 5;

/// The processes of a system.
#[derive(Debug)]
pub(super) struct Nodes {
    /// Kills the node processes if the benchmark process is killed. Unlike our own nodes, other programs do not notice the end of the
    /// benchmark process. Drop the guard before the nodes. After the nodes have ended, the operating system may reuse their process ids,
    /// and the guard could kill other processes.
    _guard: Process,
    nodes: Vec<Node>,
}

#[derive(Debug)]
struct Node {
    process: Process,
    log: PathBuf,
}

/// Functions that are needed to start a system.
pub(super) trait Start: System {
    /// The system's processes.
    fn nodes(&mut self) -> &mut Nodes;

    /// Prepares the system for the first write, and reads its version. The caller repeats this call if it fails, or if the first writes
    /// fail. Only a successful write shows that a system is ready.
    fn prepare(&mut self) -> impl Future<Output = Outcome<()>> + Send;
}

impl Nodes {
    /// Starts a process for each of `commands`. The logs go to `dir`.
    ///
    /// The processes get no environment variables. Most of these programs read options from environment variables, and such an option could
    /// turn off syncing.
    pub(super) fn start(name: &str, commands: Vec<Command>, dir: &Path) -> Outcome<Nodes> {
        let mut nodes = Vec::with_capacity(commands.len());
        for (place, mut command) in commands.into_iter().enumerate() {
            command.env_clear();
            let log = dir.join(format!("{name}-{}.log", place + 1));
            let process = Process::start(&format!("node {} of {name}", place + 1), command, &log)?;
            nodes.push(Node { process, log });
        }
        let mut guard = Command::new("/bin/sh");
        guard.args(["-c", "trap '' HUP INT TERM; read -r _; kill -KILL \"$@\"", "guard"]);
        guard.args(nodes.iter().map(|node| node.process.id().to_string()));
        let log = dir.join(format!("{name}-guard.log"));
        Ok(Nodes { _guard: Process::start("the guard", guard, &log)?, nodes })
    }

    /// The process ids.
    pub(super) fn ids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }

    /// Returns an error with the last log lines if a process has ended.
    fn check(&mut self) -> Outcome<()> {
        for node in &mut self.nodes {
            if let Err(error) = node.process.check() {
                return Err(format!("{error}{}", node.log_tail()).into());
            }
        }
        Ok(())
    }
}

impl Node {
    /// The last lines of the node's log, for an error message. The log itself is deleted at the end of the run.
    fn log_tail(&self) -> String {
        // The output may contain bytes that are not UTF-8.
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let mut log_tail = format!("\n{} ends with:", self.log.display());
        for line in &lines[lines.len().saturating_sub(LINES_MAX)..] {
            // Writing to a string cannot fail.
            let _ = write!(log_tail, "\n    {line}");
        }
        log_tail
    }
}

/// Returns the system once each of its nodes has acknowledged a write and a leader is known.
pub(super) async fn until_it_serves<S: Start>(mut system: S) -> Outcome<S> {
    let begun = Instant::now();
    loop {
        system.nodes().check()?;
        let error = match tokio::time::timeout(PROBE_TIMEOUT, probe(&mut system)).await {
            Ok(Ok(())) => return Ok(system),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {PROBE_TIMEOUT:?}"),
        };
        if begun.elapsed() > START_MAX {
            let log_tail: String = system.nodes().nodes.iter().map(Node::log_tail).collect();
            return Err(format!("{} does not serve: {error}{log_tail}", system.facts().name).into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn probe<S: Start>(system: &mut S) -> Outcome<()> {
    system.prepare().await?;
    for place in 0..system.processes().len() {
        let client = system.connect(Target::Node(place)).await?;
        client.write(UNUSED_KEY, Bytes::from_static(b"it serves")).await?;
    }
    system.connect(Target::Leader).await?;
    Ok(())
}

/// Runs `call` with a timeout, so that a lost answer cannot block the benchmark for ever.
pub(super) async fn bounded<T, E>(call: impl Future<Output = Result<T, E>>) -> Outcome<T>
where
    E: Into<Box<dyn Error + Send + Sync>>,
{
    match tokio::time::timeout(CALL_MAX, call).await {
        Ok(outcome) => outcome.map_err(Into::into),
        Err(_) => Err(format!("a call was not answered within {CALL_MAX:?}").into()),
    }
}

/// Finds the path of `program`. Servers are often not in a user's `PATH`.
pub(super) fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from))
        .map(|folder| folder.join(program))
        .find(|file| file.is_file())
}

/// A command that runs `program`, or an error if it is not installed.
pub(super) fn command(program: &str) -> Outcome<Command> {
    let found = find(program).ok_or_else(|| format!("{program} is not installed"))?;
    Ok(Command::new(found))
}
