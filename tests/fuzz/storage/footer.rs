//! Tests the decoding of a segment's footer and of the index in the footer. If the engine accepts a footer, it must encode the footer to
//! the same bytes again.
//!
//! The first byte of the input decides whether the footer is repaired: its magic bytes, version, length and checksum. All other bytes are
//! the end of a file, beginning with the footer.

use lovebird_storage::log::fuzzing;

use super::layout::u64_at;
use super::program::Program;
use super::repair;

/// Position of the footer in the file. All bytes before the footer are zero.
const AT: usize = 1024;

/// See the module.
pub fn run(input: &[u8]) {
    let mut program = Program::new(input);
    let repaired = program.byte() & 1 == 1;
    let mut file = vec![0; AT];
    file.extend_from_slice(program.rest());
    if repaired {
        repair::footer(&mut file[AT..], AT as u64);
    }
    let Some(number) = file.get(AT + 24..AT + 32).map(|bytes| u64_at(bytes, 0)) else { return };
    if let Some(again) = fuzzing::footer(&file, number) {
        let length = u64_at(&file, AT + 48) as usize;
        let covered = AT..AT + 64 + length;
        assert_eq!(again[..64 + length], file[covered], "the footer is encoded differently");
    }
}
