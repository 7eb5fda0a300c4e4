//! Counts the system calls of a process with `perf`. `/proc` counts only some reads and writes, and does not tell files from sockets.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::{Count, Counts};
use crate::process::Process;
use crate::system::Outcome;

const EVENTS: [(&str, Count); 3] = [
    ("raw_syscalls:sys_enter", Count::SystemCalls),
    ("syscalls:sys_enter_fdatasync", Count::Syncs),
    ("syscalls:sys_enter_fsync", Count::Syncs),
];

/// The storage always writes at an offset. Each of these events has the number of written bytes.
const WRITES: &str = "syscalls:sys_exit_pwrite*";

/// `perf record` runs `perf stat`, which runs `cat`. So an echo shows that both have begun, and the end of the input ends all three.
pub(super) struct Perf {
    process: Process,
    cat: UnixStream,
    log: PathBuf,
    recording: PathBuf,
}

impl Perf {
    /// Prints a note if not.
    pub(super) fn is_usable() -> bool {
        let output = Command::new("perf").args(["stat", "-e", EVENTS[0].0, "true"]).output();
        let is_usable = output.is_ok_and(|output| output.status.success());
        if !is_usable {
            eprintln!(
                "perf is missing or may not use tracepoints, so system calls, syncs and bytes for files are left out"
            );
        }
        is_usable
    }

    pub(super) async fn attach(node: u32, dir: &Path) -> Outcome<Perf> {
        let (node, mut command) = (node.to_string(), Command::new("perf"));
        let [log, recording] = ["log", "data"].map(|ending| dir.join(format!("perf-{node}.{ending}")));
        command.args(["record", "--no-buildid", "--no-buildid-cache", "--no-bpf-event", "--synth=no"]);
        command.args(["-e", WRITES, "-p", &node, "-o"]).arg(&recording);
        command.args(["--", "perf", "stat", "-x,", "-p", &node]);
        command.args(EVENTS.iter().flat_map(|(event, _)| ["-e", event])).args(["--", "cat"]);
        let (process, mut cat) = Process::start_connected("perf", command, &log)?;
        if cat.write_u8(0).await.is_err() || cat.read_u8().await.is_err() {
            return Err(format!("perf has ended: {}", fs::read_to_string(log)?).into());
        }
        Ok(Perf { process, cat, log, recording })
    }

    pub(super) async fn end(mut self) -> Outcome<Counts> {
        self.cat.shutdown().await?;
        self.cat.read_to_end(&mut Vec::new()).await?;
        self.process.stop()?;
        let log = fs::read_to_string(&self.log)?;
        let mut counts = Counts::from([(Count::FileBytes, self.written_bytes()? as f64)]);
        for (event, count) in EVENTS {
            let line = log.lines().find(|line| line.contains(event));
            let number = line.and_then(|line| line.split(',').next()?.parse::<f64>().ok());
            *counts.entry(count).or_default() +=
                number.ok_or_else(|| format!("perf has not counted {event}: {log}"))?;
        }
        Ok(counts)
    }

    fn written_bytes(&self) -> Outcome<u64> {
        let output =
            Command::new("perf").args(["script", "-F", "trace", "-i"]).arg(&self.recording).output()?;
        if !output.status.success() {
            return Err(format!(
                "perf cannot read its recording: {}",
                String::from_utf8_lossy(&output.stderr)
            )
            .into());
        }
        // The result of a failed call is negative, and does not fit.
        let bytes = |result: &str| u32::from_str_radix(result.strip_prefix("0x")?, 16).ok();
        Ok(String::from_utf8(output.stdout)?.split_whitespace().filter_map(bytes).map(u64::from).sum())
    }
}
