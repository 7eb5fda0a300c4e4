//! Decodes the operations of a frame with a correct checksum, and encodes them again. The new bytes must equal the original ones.
//!
//! The first byte of the input says whether to repair the other bytes. The other bytes are the payload of a frame. The repair corrects the
//! checksums of the entries, and reduces lengths that are too large.

use bytes::Bytes;
use lovebird_storage::log::fuzzing;

use super::program::Program;
use super::repair;

/// Runs the target with one input.
pub fn run(input: &[u8]) {
    let mut program = Program::new(input);
    let repaired = program.byte() & 1 == 1;
    let mut bytes = program.rest().to_vec();
    if repaired {
        repair::operations(&mut bytes);
    }
    let mut rest = Bytes::from(bytes);
    while !rest.is_empty() {
        let before = rest.clone();
        let Some((group, again)) = fuzzing::operation(&mut rest) else { break };
        let taken = &before[..before.len() - rest.len()];
        assert_eq!(again[..], taken[..], "an operation of group {group} is encoded differently");
    }
}
