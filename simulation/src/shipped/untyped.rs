//! Lets the library's own client carry values that the workload has encoded already. So the simulated clients are
//! compiled once, and can also send the commands of the previous release.

use std::fmt;

use lovebird_core::service::{Erased, Model, Service};
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Any service, seen through its encoded values.
pub(super) struct Untyped(pub(super) Erased);

/// Bincode writes a tuple without its length. So this value's encoding is exactly its bytes.
pub(super) struct Encoded(pub(super) Vec<u8>);

/// An encoded proposal. Its client waits until this version is in force, as one that knows the types does.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Proposed {
    pub(super) bytes: Encoded,
    #[serde(skip)]
    pub(super) unstated_version: u32,
}

impl Service for Untyped {
    type Proposal = Proposed;
    type Command = Encoded;
    type Reply = Encoded;
    type Query = Encoded;
    type Answer = Encoded;
    type Snapshot = ();

    /// A client works in the same way in both models.
    const MODEL: Model = Model::StateMachine;
    const PROPOSAL_VERSION_MAX: u32 = u32::MAX;

    fn version_of_proposal(proposal: &Proposed) -> u32 {
        proposal.unstated_version
    }

    fn erase(self) -> Erased {
        self.0
    }
}

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|byte| tuple.serialize_element(byte))?;
        tuple.end()
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(usize::MAX, AllBytes)
    }
}

struct AllBytes;

impl<'de> Visitor<'de> for AllBytes {
    type Value = Encoded;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any bytes")
    }

    /// Reading a byte fails only at the end of the input.
    fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<Encoded, A::Error> {
        Ok(Encoded(std::iter::from_fn(|| bytes.next_element::<u8>().ok()?).collect()))
    }
}

#[cfg(test)]
mod tests {
    use lovebird_core::format::codec::Encoding;
    use lovebird_core::format::reply::Reply;
    use lovebird_core::service::encoding::Values;

    use super::*;

    #[test]
    fn any_bytes_pass_through_a_client_unchanged() {
        for length in [0, 1, 300, 100_000] {
            let bytes: Vec<u8> = (0..=u8::MAX).rev().cycle().take(length).collect();
            assert_eq!(
                Values::<Untyped>::encode(Encoding::Bincode, &Encoded(bytes.clone())),
                Ok(bytes.clone())
            );
            let reply = Values::<Untyped>::decode_reply::<Encoded>(Reply::Reply(bytes.clone().into()));
            assert_eq!(reply.map(|reply| reply.0), Ok(bytes));
        }
    }
}
