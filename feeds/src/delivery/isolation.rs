//! Runs a feed's own code, so that a panic, a hang or a blocked thread harms nothing else.
//!
//! The pumps of a feed share one thread. Nobody can end a call that blocks it. So after the timeout, the feed leaves that thread to the
//! call, and starts another one.

use std::any::Any;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::ports::runtime::{self, Instant};
use tokio::sync::{mpsc, oneshot};

use crate::delivery::outlets::Failure;
use crate::lock;

/// A pump makes no further call while so many of its calls block. One record that always blocks thus leaves threads for the other groups.
/// So many are enough to find that record in a batch.
const BLOCKED_CALLS_MAX: usize = 16;

/// Maximum number of threads that one feed leaves to blocked calls.
const BLOCKED_THREADS_MAX: usize = 256;

/// A job waits for its thread for at most so many timeouts.
const QUEUED_TIMEOUTS_MAX: u32 = 10;

type Job = BoxFuture<'static, ()>;
type Thread = mpsc::UnboundedSender<Job>;

/// The threads of one feed. The first starts with the first job. They end with this value.
#[derive(Default)]
pub(crate) struct Threads {
    current: Mutex<Option<Thread>>,
    blocked: Blocked,
}

/// Makes the calls of one pump.
pub(crate) struct Isolation {
    threads: Arc<Threads>,
    timeout: Duration,
    /// What the errors call the user's code.
    callee: &'static str,
    blocked: Blocked,
}

#[derive(Default)]
struct Call {
    began: OnceLock<Instant>,
    holds_thread: AtomicBool,
}

/// Calls that held their thread at their timeout.
#[derive(Default)]
struct Blocked(Mutex<Vec<Weak<Call>>>);

impl Blocked {
    fn add(&self, call: &Arc<Call>) {
        lock(&self.0).push(Arc::downgrade(call));
    }

    /// Counts those that have not returned yet.
    fn count(&self) -> usize {
        let mut calls = lock(&self.0);
        calls.retain(|call| call.strong_count() > 0);
        calls.len()
    }
}

/// Leaves the thread to a call that still holds it when its caller stops waiting, after the timeout or before it.
struct Waiting<'a> {
    isolation: &'a Isolation,
    thread: Option<&'a Thread>,
    call: &'a Arc<Call>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.filter(|_| self.call.holds_thread.load(Ordering::Relaxed)) {
            self.isolation.blocked.add(self.call);
            self.isolation.threads.leave(thread, self.call);
        }
    }
}

impl Isolation {
    pub(crate) fn new(threads: Arc<Threads>, timeout: Duration) -> Self {
        Isolation { threads, timeout, callee: "sink", blocked: Blocked::default() }
    }

    pub(crate) fn of_connector(timeout: Duration) -> Self {
        Isolation { callee: "connector", ..Isolation::new(Arc::default(), timeout) }
    }

    /// Runs a job. If the caller gives up, the job is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: BoxFuture<'static, Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.run_while(job, || false).await
    }

    /// Like [`Isolation::run`], but the timeout starts again if the job `has_advanced` meanwhile.
    pub(crate) async fn run_while<T: Send + 'static>(
        &self,
        job: BoxFuture<'static, Result<T, Failure>>,
        mut has_advanced: impl FnMut() -> bool,
    ) -> Result<T, Failure> {
        if self.blocked.count() >= BLOCKED_CALLS_MAX {
            return Err(Failure::Blocked);
        }
        let ((mut done, mut result), call) = (oneshot::channel(), Arc::<Call>::default());
        let (mut job, watched) = (AssertUnwindSafe(job).catch_unwind(), call.clone());
        let job = poll_fn(move |context| {
            watched.began.get_or_init(Instant::now);
            watched.holds_thread.store(true, Ordering::Relaxed);
            let polled = job.poll_unpin(context);
            watched.holds_thread.store(false, Ordering::Relaxed);
            polled
        });
        let job = Box::pin(async move {
            tokio::select! {
                biased;
                () = done.closed() => {}
                result = job => drop(done.send(result.map_err(|panic| panic_text(&*panic)))),
            }
        });
        let thread = self
            .threads
            .spawn(job)
            .map_err(|error| Failure::Unreadable(format!("cannot start the feed's thread: {error}")))?;
        let _waiting = Waiting { isolation: self, thread: thread.as_ref(), call: &call };
        // The time in the thread's queue does not count.
        let (mut wait, mut queued) = (self.timeout, 0..QUEUED_TIMEOUTS_MAX);
        let ended = loop {
            let ended = runtime::timeout(wait, &mut result).await;
            wait = match call.began.get() {
                _ if ended.is_ok() => break ended,
                None if self.threads.is_current(thread.as_ref()) && queued.next().is_some() => self.timeout,
                None => break ended,
                Some(_) if has_advanced() => self.timeout,
                Some(began) => self.timeout.saturating_sub(began.until(Instant::now())),
            };
            if wait.is_zero() {
                break ended;
            }
        };
        match ended {
            Ok(Ok(Ok(result))) => result,
            Ok(Ok(Err(text))) => Err(Failure::Refused(format!("the feed's code panicked: {text}"))),
            Ok(Err(_)) => Err(Failure::Unreadable("the feed's thread has ended".to_owned())),
            Err(_) if call.began.get().is_none() => Err(Failure::Unreadable(format!(
                "another call of the {} blocks the feed's thread",
                self.callee
            ))),
            Err(_) => Err(Failure::Refused(format!(
                "the {} has not answered within {:?}",
                self.callee, self.timeout
            ))),
        }
    }
}

impl Threads {
    fn is_current(&self, thread: Option<&Thread>) -> bool {
        lock(&self.current).as_ref().zip(thread).is_some_and(|(current, thread)| current.same_channel(thread))
    }

    /// Sends no further job to a thread. It ends when its call returns.
    fn leave(&self, thread: &Thread, call: &Arc<Call>) {
        if self.blocked.count() < BLOCKED_THREADS_MAX {
            self.blocked.add(call);
            lock(&self.current).take_if(|current| current.same_channel(thread));
        }
    }

    #[cfg(madsim)]
    fn spawn(&self, job: Job) -> std::io::Result<Option<Thread>> {
        runtime::spawn(job);
        Ok(None)
    }

    /// Returns the thread that has got the job.
    #[cfg(not(madsim))]
    fn spawn(&self, job: Job) -> std::io::Result<Option<Thread>> {
        // Virtual time would not wait for another runtime.
        if runtime::is_virtual() {
            runtime::spawn(job);
            return Ok(None);
        }
        let mut thread = lock(&self.current);
        if thread.as_ref().is_none_or(|jobs| jobs.is_closed()) {
            let (jobs, mut queue) = mpsc::unbounded_channel();
            let worker = runtime::Worker::try_start("lovebird-feed")?;
            let own = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            worker.submit(move || {
                own.block_on(async {
                    while let Some(job) = queue.recv().await {
                        tokio::spawn(job);
                    }
                });
            });
            *thread = Some(jobs);
        }
        // If the thread has just ended, the caller sees that its job was dropped.
        drop(thread.as_ref().map(|jobs| jobs.send(job)));
        Ok(thread.clone())
    }
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| Some(panic.downcast_ref::<String>()?));
    text.unwrap_or("it gave no text").to_owned()
}
