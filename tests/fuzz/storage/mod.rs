//! The fuzz targets of the storage. They test the code that reads bytes from disks and from peers. The fuzzer gives this code bytes that
//! the engine would never write.
//!
//! Each target is a function that takes one input. Nearly all stored data has a checksum, so the engine would refuse randomly changed data
//! at once. For this reason, an input is a small program: it selects what is written, and how this data is damaged. Many inputs also repair
//! the checksums after the damage.
//!
//! A target panics if the engine panics or gives a wrong result. To find wrong results, a target encodes the decoded data again, or
//! compares the engine with a model or with a second implementation of the formats ([`layout`]).
//!
//! The fuzzer runs the targets with instrumentation. The tests of `lovebird-storage` run the targets without instrumentation, on all saved
//! inputs.
//!
//! # What the fuzzer finds
//!
//! Each row shows a bug that was planted alone. The fuzzer searched for each bug twice, on one core of a busy machine. It began with only a
//! few initial inputs:
//!
//! | planted bug | target | found after executions | seconds |
//! |---|---|---:|---:|
//! | a scan does not compare a frame's stream offset | `recover` | 68; 1,044 | 0.1 |
//! | `durable` is not used as a proof of lost data | `recover` | 32; 144 | 0.1 |
//! | the same bug | `open` | 19; 3,493 | 7 |
//! | the length in a footer is not checked | `footer` | 11,087; 22,638 | 2 |
//! | offsets in a footer's index may decrease | `footer` | 1,112; 17,564 | 1 |
//! | a group's index in a footer may end before or after the group's last entry | `footer` | 24; 100 | 0.1 |
//! | a torn tail is not zeroed | `open` | 14,976; 15,414 | 19 |
//!
//! The fuzzer did not find three other planted bugs, although it searched for each of them for two minutes. Each of these bugs removes one
//! check, but another check still finds the same damage.
//!
//! | removed check | target | other check |
//! |---|---|---|
//! | a frame's stream offset | `open` | the frame's sequence number |
//! | the order of anchors in a footer's index | `footer` | the raft index and the offset of each entry |
//! | whether a footer belongs to the segment's header | `open` | the segment number in the footer |
//!
//! # What the fuzzer cannot find
//!
//! - The fuzzer learns from comparisons of integers, but not from comparisons of byte strings. So it cannot guess magic bytes. Magic bytes
//!   come from the saved inputs and from [`repair`].
//! - Some damage leaves no proof that data was lost, for example if the end of the last segment is missing. The engine accepts such a log,
//!   so the target `open` accepts it, too.
//! - Some targets decode wrong data that has a correct checksum. But no target opens a log with such data.
//! - No target simulates disk errors or several threads. The tests of `lovebird-storage` do this.
#![forbid(unsafe_code)]

// Tools for all targets.
mod layout;
mod program;
mod repair;

// Targets for parts of a log file.
mod entry;
mod footer;
mod operation;
mod recover;

// Targets for whole directories, with their tools.
mod model;
mod image;
mod open;
mod snapshot;

/// The name of a target, and the function that runs the target with one input.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const ALL: &[Target] = &[
    ("entry", entry::run),
    ("operation", operation::run),
    ("footer", footer::run),
    ("recover", recover::run),
    ("open", open::run),
    ("snapshot", snapshot::run),
];
