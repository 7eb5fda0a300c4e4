//! The tests that use the core from outside, in the ordinary build and with `--cfg madsim`.
#![allow(clippy::unwrap_used)]

mod format;
mod fence;
mod runtime;
mod runtime_simulated;
mod runtime_suite;
