//! Runs the asynchronous part of a command.

use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// Runs `work`, and waits for the blocking tasks that it has left behind.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // One thread is enough for one command, even if the command writes a file.
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::File(format!("cannot start the runtime: {error}")))?.block_on(work)
}

/// Runs `work` until it ends, or until Ctrl-C or SIGTERM. After a signal, drops `work` and returns `None`.
pub(crate) async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<Option<T>, Failure> {
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(None),
        _ = terminate.recv() => Ok(None),
        done = work => done.map(Some),
    }
}

/// Calls `reload` at each SIGHUP. From now on, that signal no longer ends the process.
pub(crate) fn on_hangup(mut reload: impl FnMut() + Send + 'static) -> Result<(), Failure> {
    let mut hangups = listen(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            reload();
        }
    });
    Ok(())
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::File(format!("cannot wait for signals: {error}")))
}

/// Runs `work`. A signal drops it, so that it deletes its temporary files, and is a failure.
pub(crate) fn run_to_end<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on(until_interrupted(work))?
        .ok_or_else(|| Failure::File("the command was interrupted: run it again".to_owned()))
}
