//! Runs a feed's own code, so that a panic, a hang or a blocked thread harms nothing else.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::ports::runtime;
use tokio::sync::oneshot;

use crate::outlets::Failure;

type Job = BoxFuture<'static, ()>;

/// The thread of one feed. It starts with the first job, and ends with this value.
pub(crate) struct Isolation {
    timeout: Duration,
    #[cfg(not(madsim))]
    thread: std::sync::Mutex<Option<tokio::sync::mpsc::UnboundedSender<Job>>>,
}

impl Isolation {
    pub(crate) fn new(timeout: Duration) -> Self {
        Isolation {
            timeout,
            #[cfg(not(madsim))]
            thread: Default::default(),
        }
    }

    /// Runs a job. If the caller gives up, the job is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: BoxFuture<'static, Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let (mut done, result) = oneshot::channel();
        let job = Box::pin(async move {
            tokio::select! {
                biased;
                () = done.closed() => {}
                result = AssertUnwindSafe(job).catch_unwind() => drop(done.send(result.map_err(|panic| panic_text(&*panic)))),
            }
        });
        self.spawn(job)
            .map_err(|error| Failure::Refused(format!("cannot start the feed's thread: {error}")))?;
        match runtime::timeout(self.timeout, result).await {
            Ok(Ok(Ok(result))) => result,
            Ok(Ok(Err(text))) => Err(Failure::Refused(format!("the feed's code panicked: {text}"))),
            Ok(Err(_)) => Err(Failure::Refused("the feed's thread has ended".to_owned())),
            Err(_) => Err(Failure::Refused(format!("the sink has not answered within {:?}", self.timeout))),
        }
    }

    #[cfg(madsim)]
    fn spawn(&self, job: Job) -> std::io::Result<()> {
        runtime::spawn(job);
        Ok(())
    }

    #[cfg(not(madsim))]
    fn spawn(&self, job: Job) -> std::io::Result<()> {
        // Virtual time would not wait for another runtime.
        if runtime::is_virtual() {
            runtime::spawn(job);
            return Ok(());
        }
        let mut thread = crate::lock(&self.thread);
        if thread.as_ref().is_none_or(|jobs| jobs.is_closed()) {
            let (jobs, mut queue) = tokio::sync::mpsc::unbounded_channel();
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
        Ok(())
    }
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| Some(panic.downcast_ref::<String>()?));
    text.unwrap_or("it gave no text").to_owned()
}
