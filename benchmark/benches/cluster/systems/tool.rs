//! The operator's tool in a process of its own. This program becomes the tool if it is started under the tool's name.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;
use std::{env, fs, io, thread};

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::process::{Process, peak_bytes};
use crate::system::Outcome;

const NAME: &str = "lovebird";

/// Timeout for one line. It must suffice for the base of the largest state.
const LINE_MAX: Duration = Duration::from_secs(240);

/// A line that arrives within this time was printed earlier.
const BACKLOG_WAIT: Duration = Duration::from_millis(5);

/// Runs the tool, if this process is meant to. The process ends with its standard input at the latest.
pub(crate) fn run_if_named() -> Option<ExitCode> {
    env::args_os().next().filter(|name| name == NAME)?;
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    Some(lovebird_tool::main())
}

/// A running command. Dropping it kills the process.
pub(crate) struct Tool {
    process: Process,
    lines: Lines<BufReader<UnixStream>>,
    log: PathBuf,
}

impl Tool {
    /// Starts `export --follow`, and waits for the first restore point.
    pub(crate) async fn follow(archive: &Path, nodes: &[String], every: Option<Duration>) -> Outcome<Tool> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["export", "--follow", "--out"]).arg(archive);
        command.args(every.map(|every| format!("--every={}ms", every.as_millis())));
        command.args(nodes.iter().flat_map(|node| ["--node", node]));
        let mut tool = Tool::start(command, archive)?;
        tool.next_cut().await?;
        Ok(tool)
    }

    /// Restores the last point into `data`. Returns the log index of its last record.
    pub(crate) async fn import(archive: &Path, data: &Path) -> Outcome<u64> {
        let mut command = Command::new(env::current_exe()?);
        command.arg("import").arg(archive).arg("--data").arg(data);
        command.args(["--cluster=restored", "--id=1", "--address=127.0.0.1:1"]);
        Tool::start(command, data)?.read(|line| line["last_index"].as_u64()).await
    }

    /// Writes a backup of several groups into the folder `backup`, and restores it into `data`.
    pub(crate) async fn back_up_and_restore(node: &str, backup: &Path, data: &Path) -> Outcome<()> {
        let mut export = Command::new(env::current_exe()?);
        export.args(["export", "--node", node, "--out"]).arg(backup);
        Tool::start(export, backup)?.finish().await?;

        let mut import = Command::new(env::current_exe()?);
        let folder = fs::read_dir(backup)?.next().ok_or("the export has written nothing")??.path();
        import.arg("import").arg(folder).arg("--data").arg(data);
        import.args(["--cluster=restored", "--id=1", "--address=127.0.0.1:1"]);
        Tool::start(import, data)?.finish().await
    }

    /// Waits until the command has succeeded.
    async fn finish(mut self) -> Outcome<()> {
        while timeout(LINE_MAX, self.lines.next_line()).await??.is_some() {}
        self.process
            .stop()
            .map_err(|error| format!("{error}: {}", fs::read_to_string(&self.log).unwrap_or_default()).into())
    }

    fn start(mut command: Command, target: &Path) -> Outcome<Tool> {
        command.arg0(NAME).arg("--json");
        let log = target.with_extension("log");
        let (process, output) = Process::start_connected("the tool", command, &log)?;
        Ok(Tool { process, lines: BufReader::new(output).lines(), log })
    }

    /// Waits until the next cut is in the archive. Returns its pause in seconds.
    pub(crate) async fn next_cut(&mut self) -> Outcome<f64> {
        self.read(|line| line["progress"]["pause_seconds"].as_f64()).await
    }

    /// Skips the cuts that the tool has reported so far.
    pub(crate) async fn skip_cuts(&mut self) -> Outcome<()> {
        while let Ok(cut) = timeout(BACKLOG_WAIT, self.next_cut()).await {
            cut?;
        }
        Ok(())
    }

    pub(crate) fn peak_bytes(&self) -> Outcome<u64> {
        peak_bytes(self.process.id())
    }

    async fn read<T>(&mut self, wanted: impl Fn(Value) -> Option<T>) -> Outcome<T> {
        while let Ok(Ok(Some(line))) = timeout(LINE_MAX, self.lines.next_line()).await {
            if let Some(found) = wanted(serde_json::from_str(&line)?) {
                return Ok(found);
            }
        }
        Err(format!("the tool has ended or is stuck: {}", fs::read_to_string(&self.log)?).into())
    }
}
