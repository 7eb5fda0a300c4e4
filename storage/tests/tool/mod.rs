//! Runs the tool `lovebird-log` as a separate process. Tests its output and its exit code, and checks that it changes no files.

mod damaged;
mod undamaged;
mod running_node;
mod support;
mod read_only;
