//! The standard output and the standard error of a server.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(super) use unix::{Guard, Log};
#[cfg(windows)]
pub(super) use windows::{Guard, Log};
