//! The events of a console that stop a server.

use std::{io, thread};

use tokio::sync::oneshot;

use crate::Tls;

/// Returns a future that waits for Ctrl-C, Ctrl-Break or the end of the console. With `watch_stdin`, the future also
/// ends when standard input is closed.
pub(in crate::serve) fn shutdown_signal(watch_stdin: bool) -> io::Result<impl Future<Output = ()>> {
    let stop = crate::embed::stop_signal()?;
    let (stdin_open, stdin_closed) = oneshot::channel::<()>();
    if watch_stdin {
        // A thread of the runtime would delay the exit of the process.
        thread::Builder::new().name("lovebird-stdin".to_owned()).spawn(move || {
            // A read error is treated as the end of the pipe.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            drop(stdin_open);
        })?;
    }
    Ok(async move {
        tokio::select! {
            biased;
            () = stop => {}
            _ = stdin_closed, if watch_stdin => {}
        }
    })
}

/// Each event of a console asks for the end, so there is none to survive.
pub(in crate::serve) fn survive_other_signals() -> io::Result<()> {
    Ok(())
}

/// Windows has no SIGHUP.
pub(in crate::serve) fn reload_on_hangup(_: Tls) -> io::Result<()> {
    tracing::info!("on Windows, no signal reloads the certificates: restart the node after you renew them");
    Ok(())
}
