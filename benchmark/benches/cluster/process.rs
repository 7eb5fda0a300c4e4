//! Starts processes, measures them from outside, and ends them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use lovebird_benchmark::lock;
use tokio::net::UnixStream;

use crate::system::Outcome;

/// Units of CPU time per second in the kernel's statistics. All current architectures of Linux use this value (`sysconf(_SC_CLK_TCK)`).
const TICKS_PER_SECOND: u64 = 100;

/// A child process. Dropping this value kills the child. Before you drop the value, check the writes that the child has acknowledged.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    name: String,
}

impl Process {
    /// Starts `command`. The output of the command goes to the file `log`. The child's standard input ends when the benchmark process ends.
    /// If the child runs our own program, the child then stops.
    pub(crate) fn start(name: &str, mut command: Command, log: &Path) -> Outcome<Process> {
        let log = File::create(log)?;
        Process::spawn(name, command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log))
    }

    /// Like [`Process::start`], but the returned socket is the child's standard input and output.
    pub(crate) fn start_connected(
        name: &str,
        mut command: Command,
        log: &Path,
    ) -> Outcome<(Process, UnixStream)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let theirs = OwnedFd::from(theirs);
        command.stdin(theirs.try_clone()?).stdout(theirs).stderr(File::create(log)?);
        Ok((Process::spawn(name, &mut command)?, UnixStream::from_std(ours)?))
    }

    fn spawn(name: &str, command: &mut Command) -> Outcome<Process> {
        let child = command.spawn().map_err(|error| format!("{name} cannot be started: {error}"))?;
        Ok(Process { child, name: name.to_owned() })
    }

    /// Process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Writes a line to the standard input of a process from [`Process::start`].
    pub(crate) fn tell(&self, line: &str) -> Outcome<()> {
        let mut input = self.child.stdin.as_ref().ok_or("the process has no input")?;
        Ok(input.write_all(format!("{line}\n").as_bytes())?)
    }

    /// Returns an error if the process has ended.
    pub(crate) fn check(&mut self) -> Outcome<()> {
        match self.child.try_wait()? {
            Some(status) => Err(format!("{} has ended with {status}", self.name).into()),
            None => Ok(()),
        }
    }

    /// Ends the standard input of our own program, and waits until it has stopped.
    pub(crate) fn stop(&mut self) -> Outcome<()> {
        match self.child.wait()? {
            status if status.success() => Ok(()),
            status => Err(format!("{} has ended with {status}", self.name).into()),
        }
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub(crate) fn kill(&mut self) -> Outcome<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        let _ = self.kill();
    }
}

/// Finds `N` different ports that are free on the loopback interface at the moment. Never returns a port twice, because a
/// node of another cluster may be about to bind it.
pub(crate) fn free_ports<const N: usize>() -> Outcome<[u16; N]> {
    static RETURNED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut ports = [0; N];
    let mut held = Vec::with_capacity(N);
    for port in &mut ports {
        loop {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            *port = listener.local_addr()?.port();
            held.push(listener);
            if lock(&RETURNED).insert(*port) {
                break;
            }
        }
    }
    Ok(ports)
}

/// Resources that some processes have used since their start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// CPU time of all threads, in user space and in the kernel, in steps of 10 ms.
    pub(crate) cpu: Duration,
    /// The part of `cpu` in the kernel.
    pub(crate) system: Duration,
    /// Resident memory at the moment.
    pub(crate) resident_bytes: u64,
    /// Context switches of all running threads, voluntary or not.
    pub(crate) switches: u64,
}

impl Usage {
    /// Adds up the resources that all these processes use.
    pub(crate) fn of(processes: &[u32]) -> Outcome<Usage> {
        let mut sum = Usage::default();
        for process in processes {
            let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}"));
            let stat = read("stat")?;
            // The program's name may contain spaces, so this code reads only the fields after the name. Among these fields, the 12th is the
            // user time and the 13th is the system time (proc_pid_stat(5)).
            let fields: Vec<&str> =
                stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
            let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
            let (Some(user), Some(system)) = (ticks(11), ticks(12)) else {
                return Err(format!("/proc/{process}/stat has no CPU times").into());
            };
            sum.cpu += Duration::from_millis((user + system) * 1_000 / TICKS_PER_SECOND);
            sum.system += Duration::from_millis(system * 1_000 / TICKS_PER_SECOND);
            sum.resident_bytes += field(&read("status")?, "VmRSS:").unwrap_or(0) << 10;
            for thread in fs::read_dir(format!("/proc/{process}/task"))? {
                // A thread may end while it is being listed.
                let Ok(status) = fs::read_to_string(thread?.path().join("status")) else { continue };
                let names = ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"];
                sum.switches += names.iter().filter_map(|name| field(&status, name)).sum::<u64>();
            }
        }
        Ok(sum)
    }

    /// The CPU time and the context switches since the measurement `earlier`, and the current memory use.
    pub(crate) fn since(&self, earlier: &Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(earlier.cpu),
            system: self.system.saturating_sub(earlier.system),
            resident_bytes: self.resident_bytes,
            switches: self.switches.saturating_sub(earlier.switches),
        }
    }
}

/// What a process and its running children have done since their start. A server of PostgreSQL is such a family.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    pub(crate) cpu: Duration,
    /// Bytes passed to `write` and its relatives, whether or not they have reached the disk.
    pub(crate) written_bytes: u64,
}

impl Work {
    pub(crate) fn of(parent: u32) -> Outcome<Work> {
        let is_child = |process: &u32| {
            fs::read_to_string(format!("/proc/{process}/status"))
                .is_ok_and(|status| field(&status, "PPid:") == Some(parent.into()))
        };
        let all =
            fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut sum = Work::of_one(parent)?;
        // A child may end while it is being listed.
        for child in all.filter(is_child).flat_map(Work::of_one) {
            sum.cpu += child.cpu;
            sum.written_bytes += child.written_bytes;
        }
        Ok(sum)
    }

    fn of_one(process: u32) -> Outcome<Work> {
        let io = fs::read_to_string(format!("/proc/{process}/io"))?;
        let written_bytes = field(&io, "wchar:").ok_or("the kernel does not count written bytes")?;
        Ok(Work { cpu: Usage::of(&[process])?.cpu, written_bytes })
    }
}

/// The memory of a process at the moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub(crate) resident_bytes: u64,
    /// The part of the resident memory that belongs to no file.
    pub(crate) anonymous_bytes: u64,
    /// The highest resident memory so far.
    pub(crate) peak_bytes: u64,
}

impl Memory {
    pub(crate) fn of(process: u32) -> Outcome<Memory> {
        let status = fs::read_to_string(format!("/proc/{process}/status"))?;
        let bytes = |name| {
            field(&status, name).map(|kib| kib << 10).ok_or_else(|| format!("process {process} has ended"))
        };
        Ok(Memory {
            resident_bytes: bytes("VmRSS:")?,
            anonymous_bytes: bytes("RssAnon:")?,
            peak_bytes: bytes("VmHWM:")?,
        })
    }
}

/// The highest resident memory of a process since its start.
pub(crate) fn peak_bytes(process: u32) -> Outcome<u64> {
    Ok(Memory::of(process)?.peak_bytes)
}

/// Bytes written so far to the device that holds `dir`, by any process. `None` if the system does not report them. The kernel also counts
/// the written bytes of a single process (`write_bytes` of proc_pid_io(5)), but that count is useless here. If the page cache uses large
/// folios, the kernel counts a whole folio when one sector of the folio is written.
pub(crate) fn device_written_bytes(dir: &Path) -> Option<u64> {
    let device = fs::metadata(dir).ok()?.dev();
    // The fields are described in Documentation/admin-guide/iostats.rst. The device number and the device name come first. The tenth field
    // is the number of written sectors. A sector has 512 bytes.
    let (major, minor) = (device >> 8 & 0xfff, device & 0xff | device >> 12 & 0xfff00);
    let all = fs::read_to_string("/proc/diskstats").ok()?;
    let of_it = all.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).find(|fields| {
        let is = |at: usize, number: u64| fields.get(at).and_then(|field| field.parse().ok()) == Some(number);
        is(0, major) && is(1, minor)
    })?;
    Some(of_it.get(9)?.parse::<u64>().ok()? * 512)
}

/// TCP packets with data that all processes of the machine have sent so far. `None` if the system does not report them.
pub(crate) fn sent_packets() -> Option<u64> {
    let all = fs::read_to_string("/proc/net/netstat").ok()?;
    let mut lines = all.lines().filter(|line| line.starts_with("TcpExt:")).map(str::split_whitespace);
    lines.next()?.zip(lines.next()?).find(|(name, _)| *name == "TCPOrigDataSent")?.1.parse().ok()
}

/// Bytes that all processes of the machine have received over the loopback interface so far, with the packets' headers.
pub(crate) fn loopback_bytes() -> Outcome<u64> {
    let all = fs::read_to_string("/proc/net/dev")?;
    Ok(all
        .lines()
        .find_map(|line| field(line.trim_start(), "lo:"))
        .ok_or("/proc/net/dev has no loopback interface")?)
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
