//! Runs one fuzz target under libFuzzer. The script `run` builds and starts this program. The environment variable `LOVEBIRD_FUZZ_TARGET`
//! selects the target.
#![no_main]

mod clusters;
mod handlers;
mod kafka;
mod pgoutput;
mod values;

use std::alloc::System;
use std::sync::OnceLock;

use cap::Cap;
use libfuzzer_sys::fuzz_target;
use lovebird_fuzz::{ALL, Target};

/// Maximum memory that the tested code may allocate for one input. An input has only some KiB. If the code needs much more memory, it has
/// trusted a wrong length.
const MEMORY_BYTES_MAX: usize = 24 << 20;

/// The same limit for the targets `handlers` and `kafka`. One input may start six nodes, whose disks are in memory.
const CLUSTERS_BYTES_MAX: usize = 512 << 20;

#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

static CHOSEN: OnceLock<Target> = OnceLock::new();

fn choose() -> Target {
    let name = std::env::var("LOVEBIRD_FUZZ_TARGET").expect("LOVEBIRD_FUZZ_TARGET names a target");
    let others: [Target; 5] = [
        ("values", values::run),
        ("handlers", clusters::run),
        ("kafka", kafka::run),
        ("pgoutput", pgoutput::run),
        ("guided", guided),
    ];
    *ALL.iter()
        .chain(&others)
        .find(|(target, _)| *target == name)
        .expect("LOVEBIRD_FUZZ_TARGET names a target")
}

/// Tests the fuzzer itself with a planted failure. Only one value of eight bytes triggers this failure, and random inputs practically
/// never contain this value. A fuzzer finds this value only if its instrumentation works. So the script `run` starts the other targets only
/// after this target has failed.
fn guided(input: &[u8]) {
    let start = input.first_chunk().map(|start| u64::from_le_bytes(*start));
    assert!(start != Some(0x1122_3344_5566_7788), "the planted failure was found");
}

fuzz_target!(|input: &[u8]| {
    let (name, run) = CHOSEN.get_or_init(choose);
    let bytes_max = if ["handlers", "kafka"].contains(name) { CLUSTERS_BYTES_MAX } else { MEMORY_BYTES_MAX };
    // If an allocation exceeds this limit, the process aborts. libFuzzer reports this like any other crash.
    MEMORY.set_limit(MEMORY.allocated() + bytes_max).expect("a limit above what is in use");
    run(input);
});
