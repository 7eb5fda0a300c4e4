//! The signals that a server handles.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(super) use unix::{reload_on_hangup, shutdown_signal, survive_other_signals};
#[cfg(windows)]
pub(super) use windows::{reload_on_hangup, shutdown_signal, survive_other_signals};
