//! Decides where the writer runs. In production, the writer runs in its own thread. In tests, the writer can run in the thread that queues
//! an operation. A simulation has no threads, so a task runs the writer and lets time pass between a write and its sync. This is the only
//! module of the log that starts threads.

use std::io;
use std::sync::{Arc, Mutex};

use super::manual_writer::{ManualWriter, ManualWriterState};
use super::queue::SharedState;
#[cfg(not(madsim))]
use super::queue::Wakeup;
use super::writer::Writer;
use crate::log::Drive;
use crate::sync::lock;

/// The writer's thread writes the mark after this time without work. A busy log needs no marks, because each frame proves that the
/// earlier frames were synced.
#[cfg(not(madsim))]
const MARK_DELAY: std::time::Duration = std::time::Duration::from_millis(2);

/// Runs the writer, or lets another thread or a simulator run it.
pub(crate) enum Driver {
    #[cfg(not(madsim))]
    Thread(Mutex<Option<std::thread::JoinHandle<()>>>),
    /// The writer. `None` after the log was closed. The writer is in a `Box`, because a writer is much larger than a thread handle.
    InPlace(Box<Mutex<Option<Writer>>>),
    /// The owner of the log's [`ManualWriter`] runs the writer. The log calls `wake` to tell the owner that there may be work.
    ManualWriter { state: Arc<Mutex<ManualWriterState>>, wake: Wake },
}

pub(crate) type Wake = Box<dyn Fn() + Send + Sync>;

impl Driver {
    #[cfg_attr(madsim, expect(unused_variables, reason = "only a thread has to be given the queue"))]
    pub(crate) fn start(shared: &Arc<SharedState>, writer: Writer, drive: Drive) -> io::Result<Driver> {
        match drive {
            #[cfg(not(madsim))]
            Drive::Thread => {
                let shared = shared.clone();
                let thread = std::thread::Builder::new().name("log-writer".to_owned());
                Ok(Driver::Thread(Mutex::new(Some(thread.spawn(move || run(&shared, writer))?))))
            }
            _ => Ok(Driver::InPlace(Box::new(Mutex::new(Some(writer))))),
        }
    }

    pub(crate) fn manual(shared: &Arc<SharedState>, writer: Writer, wake: Wake) -> (Driver, ManualWriter) {
        let state = Arc::new(Mutex::new(ManualWriterState::new(writer)));
        let manual_writer = ManualWriter { shared: shared.clone(), state: state.clone() };
        (Driver::ManualWriter { state, wake }, manual_writer)
    }

    /// Called after an operation was queued and the group's lock was released.
    pub(crate) fn wake(&self, shared: &Arc<SharedState>) {
        match self {
            #[cfg(not(madsim))]
            Driver::Thread(_) => shared.wake_thread(),
            Driver::InPlace(writer) => {
                // If the writer is already running, do not wait for it. Another caller may be running the writer. Or the writer may be
                // calling a completion, and this completion has queued the new operation. In both cases, the caller that runs the writer
                // checks the queue again after it has released the writer, and then writes the new operation.
                while shared.has_work() {
                    let Ok(mut writer) = writer.try_lock() else { break };
                    let Some(writer) = &mut *writer else { break };
                    while writer.step(shared) {}
                    writer.idle(shared);
                }
            }
            Driver::ManualWriter { wake, .. } => {
                if shared.has_work() {
                    wake();
                }
            }
        }
    }

    /// Writes the queued operations, ends the writer and waits until its files are closed.
    ///
    /// A completion must not call this method. This method waits for the writer, and the writer waits for the completion. So the completion
    /// would wait forever.
    pub(crate) fn close(&self, shared: &SharedState) {
        shared.close();
        match self {
            #[cfg(not(madsim))]
            Driver::Thread(thread) => {
                // Keep the lock until the thread has ended, so that a second caller also waits for the end.
                let mut thread = lock(thread);
                if thread.take().is_some_and(|thread| thread.join().is_err()) {
                    tracing::error!("the log's writer thread panicked");
                }
            }
            Driver::InPlace(writer) => {
                if let Some(mut writer) = lock(writer).take() {
                    writer.finish(shared);
                }
            }
            Driver::ManualWriter { state, wake } => {
                lock(state).finish(shared);
                wake();
            }
        }
    }

    /// Returns `true` if the caller is a completion. The writer waits for its completions, so a completion must not wait for the end of the
    /// writer.
    pub(crate) fn is_own_completion(&self) -> bool {
        match self {
            #[cfg(not(madsim))]
            Driver::Thread(thread) => lock(thread)
                .as_ref()
                .is_some_and(|thread| thread.thread().id() == std::thread::current().id()),
            // In this mode, the writer and its completions run inside a method of the log. The log cannot be dropped before this method
            // returns. So a completion never drops the log.
            Driver::InPlace(_) => false,
            Driver::ManualWriter { state, .. } => state.try_lock().is_err(),
        }
    }

    /// Tells the writer to end, but does not wait for its end.
    pub(crate) fn detach(&self, shared: &SharedState) {
        shared.close();
        if let Driver::ManualWriter { wake, .. } = self {
            wake();
        }
    }
}

#[cfg(not(madsim))]
fn run(shared: &SharedState, mut writer: Writer) {
    let _guard = PoisonOnPanic(shared);
    // Begin with the timer, because the previous process may have ended before it wrote its mark.
    let mut timeout = Some(MARK_DELAY);
    loop {
        match shared.wait(timeout) {
            Wakeup::Work => {
                while writer.step(shared) {}
                timeout = Some(MARK_DELAY);
            }
            Wakeup::Idle => {
                writer.idle(shared);
                timeout = None;
            }
            Wakeup::Close => return writer.finish(shared),
        }
    }
}

/// Fails all waiting operations if the writer's thread panics.
#[cfg(not(madsim))]
struct PoisonOnPanic<'a>(&'a SharedState);

#[cfg(not(madsim))]
impl Drop for PoisonOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.poison("the log's writer thread panicked", Vec::new());
        }
    }
}

/// Background work of the log. Without threads, the caller does the work immediately.
pub(crate) enum Background<T> {
    #[cfg(not(madsim))]
    Thread(std::thread::JoinHandle<io::Result<T>>),
    Done(io::Result<T>),
}

impl<T: Send + 'static> Background<T> {
    #[cfg_attr(madsim, expect(unused_variables, reason = "only a thread has a name"))]
    pub(crate) fn begin(
        name: &str,
        drive: Drive,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Self {
        match drive {
            #[cfg(not(madsim))]
            Drive::Thread => {
                let thread = std::thread::Builder::new().name(name.to_owned());
                thread.spawn(work).map_or_else(|error| Background::Done(Err(error)), Background::Thread)
            }
            _ => Background::Done(work()),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        match self {
            #[cfg(not(madsim))]
            Background::Thread(thread) => thread.is_finished(),
            Background::Done(_) => true,
        }
    }

    /// Waits for the result.
    pub(crate) fn wait(self) -> io::Result<T> {
        match self {
            #[cfg(not(madsim))]
            Background::Thread(thread) => thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("a background thread of the log panicked"))),
            Background::Done(result) => result,
        }
    }
}
