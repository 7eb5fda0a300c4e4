//! Measures the limits of the machine. Our own results are meaningful only in comparison with these limits.
//!
//! - the disk: [`appends`];
//! - the kernel's network: [`round_trips`];
//! - the kernel's network with HTTP/2 and gRPC: [`unary`] and [`streamed`];
//! - consensus without a disk and a network: [`consensus`];
//! - everything except consensus: the [`Probe`], a system that is built like Lovebird. It gets the same load as the other systems.
//!
//! As in the measured systems, the two ends of each connection are in different processes.

// Shared tools.
mod ring_file;
mod raw_grpc;
mod period;
mod echo;

// Measurements.
mod disk;
mod tcp;
mod tonic;
mod consensus;
mod probe;

pub(crate) use self::tonic::{streamed, unary};
pub(crate) use consensus::consensus;
pub(crate) use disk::appends;
pub(crate) use echo::{Echo, EchoOptions, run as run_echo};
pub(crate) use probe::{Probe, ProbeOptions, run as run_probe};
pub(crate) use tcp::round_trips;
