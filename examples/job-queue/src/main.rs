//! `cargo run` builds this program as a node with a console. `cargo sim` builds it as a simulator.

#[cfg(not(madsim))]
mod console;
#[cfg(madsim)]
mod simulation;

#[cfg(not(madsim))]
use console::main;
#[cfg(madsim)]
use simulation::main;
