//! The signals that ask a server to stop.

use std::io;

/// Returns a future for [`NodeHandle::run`](super::NodeHandle::run) that waits for Ctrl-C, or for the SIGTERM of a service manager.
/// From this call on, these signals no longer end the process.
///
/// # Errors
/// If the system refuses a handler.
#[cfg(unix)]
pub fn stop_signal() -> io::Result<impl Future<Output = ()> + Send> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Returns a future for [`NodeHandle::run`](super::NodeHandle::run) that waits for Ctrl-C, Ctrl-Break or the end of the console.
///
/// # Errors
/// If the system refuses a handler.
#[cfg(windows)]
pub fn stop_signal() -> io::Result<impl Future<Output = ()> + Send> {
    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};

    let mut interrupt = ctrl_c()?;
    let mut quit = ctrl_break()?;
    let mut close = ctrl_close()?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = quit.recv() => {}
            _ = close.recv() => {}
        }
    })
}
