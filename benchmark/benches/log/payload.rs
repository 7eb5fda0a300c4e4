//! The payloads. Each payload depends only on the entry's number, so that a reader can check the payload.

use lovebird_benchmark::Rng;

/// Size of a small command.
pub(crate) const PAYLOAD_BYTES: usize = 100;

pub(crate) fn payload(number: u64) -> [u8; PAYLOAD_BYTES] {
    let mut bytes = [0; PAYLOAD_BYTES];
    Rng::new(number).fill(&mut bytes);
    bytes
}
