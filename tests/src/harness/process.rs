//! A process that is killed when its owner is dropped.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process, kill_process_group};

use super::wait::until;

/// A child process. Killed when dropped.
pub struct Process {
    child: Child,
    /// `None` if the test has chosen the streams itself.
    output: Option<PathBuf>,
}

impl Process {
    /// Runs `program` and appends its output to the file `output`.
    pub fn start(
        program: impl AsRef<OsStr>,
        arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
        output: &Path,
    ) -> Process {
        Process::logged(Command::new(program).args(arguments), output)
    }

    /// Runs `command` and appends its output to the file `output`.
    pub fn logged(command: &mut Command, output: &Path) -> Process {
        let file = File::options().create(true).append(true).open(output).unwrap();
        command.env_remove("RUST_LOG").stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let mut process = Process::spawn(command);
        process.output = Some(output.to_owned());
        process
    }

    /// Runs `command` with the streams that it names.
    pub fn spawn(command: &mut Command) -> Process {
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        Process { child, output: None }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The contents of the output file. They include the output of earlier processes that used the same file.
    pub fn output(&self) -> String {
        fs::read_to_string(self.output.as_ref().expect("the output goes to a file")).unwrap()
    }

    /// The pipe from the standard output.
    pub fn stdout(&mut self) -> &mut ChildStdout {
        self.child.stdout.as_mut().expect("the standard output is piped")
    }

    /// Closes the pipe to the standard input.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Sends SIGKILL and waits until the process has ended.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGKILL to all processes of the group that this process leads.
    pub fn kill_group(&self) {
        // An error means that the processes have ended already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Exit status, or `None` while the process runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits until the process ends by itself.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        until("the process ends", || self.ended())
    }

    /// The present and the peak resident memory of the process, in bytes.
    pub fn memory(&self) -> Memory {
        let path = format!("/proc/{}/status", self.id());
        let status = fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"));
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            line.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
        };
        Memory { resident_bytes: bytes("VmRSS:"), peak_bytes: bytes("VmHWM:") }
    }

    /// The processor time used so far, in steps of 10 ms.
    pub fn cpu(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.id())).unwrap();
        // The program's name is in brackets and may contain anything, so the fields are counted after the last bracket.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
        let ticks: u64 = fields[11..13].iter().map(|field| field.parse::<u64>().unwrap()).sum();
        Duration::from_millis(ticks * 10)
    }
}

/// Memory use of a process.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    pub resident_bytes: u64,
    pub peak_bytes: u64,
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
