//! Keeps a reader of the standard output or the standard error from blocking the node.
//!
//! The process writes directly for as long as both take its lines. So the last words of a crash are not lost in
//! a queue. Once either is full or closed, both are *diverted*: their descriptors then lead to relays, which
//! always read, and drop the lines that do not fit into their queues.
//!
//! The log and the panic hook check before they write. A `println!` of the program cannot. So a thread also
//! checks regularly, and on Linux it frees a blocked writer by enlarging the pipe or the socket.

use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, Once};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::stdio;

use crate::serve::lock;

/// A `println!` stays blocked for at most this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// At its end, a server waits this long for each relay.
const LAST_LINES: Duration = Duration::from_secs(1);

/// A pipe that has any room takes this many bytes without blocking.
const PIECE_BYTES: usize = rustix::pipe::PIPE_BUF;

/// A relay queues this many lines. A long line counts once for each of its pieces.
const QUEUED_MAX: usize = 4096;

/// The largest pipe that Linux allows without privileges.
const ENLARGED_BYTES: usize = 1 << 20;

/// The relays of the diverted streams. `None` while no server runs.
static RELAYS: Mutex<Option<Vec<Relay>>> = Mutex::new(None);

#[derive(Clone, Copy)]
enum Stream {
    Output,
    Error,
}

impl Stream {
    const BOTH: [Stream; 2] = [Stream::Error, Stream::Output];

    fn descriptor(self) -> BorrowedFd<'static> {
        match self {
            Stream::Output => stdio::stdout(),
            Stream::Error => stdio::stderr(),
        }
    }

    fn lead_to(self, target: BorrowedFd<'_>) -> io::Result<()> {
        match self {
            Stream::Output => Ok(stdio::dup2_stdout(target)?),
            Stream::Error => Ok(stdio::dup2_stderr(target)?),
        }
    }

    /// Whether a write would block, or fail because the reader is gone.
    fn is_stuck(self) -> bool {
        let mut polled = [PollFd::from_borrowed_fd(self.descriptor(), PollFlags::OUT)];
        let ready = poll(&mut polled, Some(&Timespec::default()));
        ready == Ok(0) || polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
    }
}

/// Two threads and their queue, between a stream and its original target.
struct Relay {
    stream: Stream,
    original: Arc<File>,
    /// Is closed when all lines are written.
    ended: Receiver<()>,
}

impl Relay {
    fn start(stream: Stream) -> io::Result<Relay> {
        let original = Arc::new(File::from(stream.descriptor().try_clone_to_owned()?));
        let (exit, entrance) = io::pipe()?;
        let (queue, queued) = mpsc::sync_channel(QUEUED_MAX);
        let (running, ended) = mpsc::channel();
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = dropped.clone();
        let target = original.clone();
        spawn(move || take_lines(exit, &queue, &counter))?;
        spawn(move || {
            pass_lines_on(&queued, &dropped, &target);
            drop(running);
        })?;
        stream.lead_to(entrance.as_fd())?;
        Ok(Relay { stream, original, ended })
    }

    /// Lets a write finish that began before the diversion. Each call fails for the other kinds of files.
    fn enlarge_original(&self) {
        #[cfg(target_os = "linux")]
        let _ = rustix::pipe::fcntl_setpipe_size(&self.original, ENLARGED_BYTES);
        if let Ok(bytes) = rustix::net::sockopt::socket_send_buffer_size(&self.original) {
            let _ = rustix::net::sockopt::set_socket_send_buffer_size(&self.original, bytes + ENLARGED_BYTES);
        }
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("lovebird-output".to_owned()).spawn(work).map(drop)
}

fn take_lines(pipe: PipeReader, queue: &SyncSender<Vec<u8>>, dropped: &AtomicU64) {
    let mut pipe = BufReader::new(pipe);
    let mut line = Vec::new();
    while pipe.by_ref().take(PIECE_BYTES as u64).read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0) {
        if queue.try_send(std::mem::take(&mut line)).is_err() {
            dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A line that cannot be written is lost, and nobody is left to tell.
fn pass_lines_on(queued: &Receiver<Vec<u8>>, dropped: &AtomicU64, mut target: &File) {
    while let Ok(first) = queued.recv() {
        for line in [first].into_iter().chain(queued.try_iter().take(QUEUED_MAX)) {
            let _ = target.write_all(&line);
        }
        if let count @ 1.. = dropped.swap(0, Ordering::Relaxed) {
            let notice =
                format!("lovebird: {count} lines were dropped, because this output was not read in time\n");
            let _ = target.write_all(notice.as_bytes());
        }
    }
}

/// Diverts both streams if one is stuck, because they often share a pipe, which can be enlarged only once.
/// Fails if the process has no files or threads left for that.
fn divert_if_stuck() -> io::Result<()> {
    let mut relays = lock(&RELAYS);
    let Some(relays) = relays.as_mut() else { return Ok(()) };
    let direct = &Stream::BOTH[relays.len()..];
    if direct.iter().any(|stream| stream.is_stuck()) {
        for stream in direct {
            relays.push(Relay::start(*stream)?);
        }
        relays.iter().for_each(Relay::enlarge_original);
    }
    Ok(())
}

/// Guards both streams until it is dropped.
pub(in crate::serve) struct Guard(());

impl Guard {
    pub(in crate::serve) fn start() -> Guard {
        static STARTED: Once = Once::new();
        lock(&RELAYS).get_or_insert_default();
        STARTED.call_once(|| {
            let report = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                let _ = divert_if_stuck();
                report(panic);
            }));
            // Without this thread, the log is still safe.
            let _ = spawn(|| {
                loop {
                    let _ = divert_if_stuck();
                    thread::sleep(CHECK_INTERVAL);
                }
            });
        });
        Guard(())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let relays = lock(&RELAYS).take();
        for Relay { stream, original, ended } in relays.into_iter().flatten() {
            // This closes the relay's pipe, so its threads end after the last line.
            if stream.lead_to(original.as_fd()).is_ok() {
                let _ = ended.recv_timeout(LAST_LINES);
            }
        }
    }
}

/// The standard error, for the log. A line that cannot be written is dropped.
pub(in crate::serve) struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // std's own lock is of no use here, because a blocked `eprintln!` may hold it.
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = lock(&TURN);
        let mut rest = line;
        while !rest.is_empty() && divert_if_stuck().is_ok() {
            let piece = &rest[..rest.len().min(PIECE_BYTES)];
            match rustix::io::retry_on_intr(|| rustix::io::write(stdio::stderr(), piece)) {
                Ok(written @ 1..) => rest = &rest[written..],
                _ => break,
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
