//! The signals that stop a server, the one that reloads its certificates, and those that it ignores.

use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use crate::Tls;

/// Returns a future that waits for SIGTERM or Ctrl-C. With `watch_stdin`, the future also ends when standard input is closed.
pub(in crate::serve) fn shutdown_signal(watch_stdin: bool) -> std::io::Result<impl Future<Output = ()>> {
    let stop = crate::embed::stop_signal()?;
    let mut stdin = if watch_stdin { Some(stdin_pipe()?) } else { None };
    Ok(async move {
        tokio::select! {
            biased;
            () = stop => {}
            () = wait_for_end(stdin.as_mut()) => {}
        }
    })
}

/// Opens standard input as an asynchronous pipe. A thread that waits for standard input would delay the exit of the process.
fn stdin_pipe() -> std::io::Result<pipe::Receiver> {
    use std::os::fd::AsFd;
    pipe::Receiver::from_owned_fd(std::io::stdin().as_fd().try_clone_to_owned()?)
}

async fn wait_for_end(pipe: Option<&mut pipe::Receiver>) {
    let Some(pipe) = pipe else { return std::future::pending().await };
    let mut ignored = [0; 64];
    // A read error is treated as the end of the pipe.
    while pipe.read(&mut ignored).await.is_ok_and(|bytes| bytes > 0) {}
}

/// Keeps signals from killing a node although they do not ask for its end. Service managers and tools that rotate
/// logs send the first three. A write beyond `ulimit -f` raises the last one, and now only fails.
pub(in crate::serve) fn survive_other_signals() -> std::io::Result<()> {
    for other in [Signal::HUP, Signal::USR1, Signal::USR2, Signal::XFSZ] {
        // tokio's handler stays for the life of the process.
        drop(signal(SignalKind::from_raw(other.as_raw()))?);
    }
    Ok(())
}

/// Reads the files again at each SIGHUP.
pub(in crate::serve) fn reload_on_hangup(tls: Tls) -> std::io::Result<()> {
    let mut hangups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            match tokio::task::block_in_place(|| tls.reload()) {
                Ok(()) => tracing::info!("reloaded the certificates"),
                Err(error) => tracing::error!("the old certificates stay in use: {error}"),
            }
        }
    });
    Ok(())
}
