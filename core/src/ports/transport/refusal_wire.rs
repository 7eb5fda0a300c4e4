//! Reads and writes refusals as release 0.2.4 does. No other module may decide by the text of a message.
//!
//! | a refusal in | travels as |
//! |---|---|
//! | a failed call, or the outcome of a command | its text, and the name of its code in a field of its own |
//! | the reply of a named call | its text, and whether a retry may help |
//!
//! Release 0.2.4 has no names for some codes. It sends them as `other`, and recognizes their sentences. It must get them in the same form,
//! because it appends any other name to the text, and then misses the sentence. So never change the sentences that this module compares.

use super::ReplicaActivity;
use super::calls::unknown_call_reason;
use super::refusal::{Code, Refusal};
use crate::format::codec::REMEDY;
use crate::format::directory::deleted_reason;
use crate::format::drain::{DRAINED, RETIRED};

/// The text of [`Code::NoKeysYet`].
pub(crate) const NO_KEYS_YET: &str = "the first plain or timed key of a group needs version 4 of Lovebird's rules: all its members must run a \
                                      release that has it, and answer, and no hold may be set";

/// The reason with which [`ReplicaActivity::Starting`] travels, as that of a stopped replica.
pub const STARTING: &str = "the group is still starting on this node";

/// The answer of the releases up to 0.2.4 to a named call that they lack. It names no way on.
const LACKS_CALL: &str = "the node or its transport lacks this call: upgrade them";

/// Inside its process, release 0.2.4 appends this, the name of a code, and `]` to a text. The text may travel in that form.
const TAG: &str = " [refusal: ";

const NAMES: [(Code, &str); 10] = [
    (Code::SessionsFull, "sessions-full"),
    (Code::LimitReached, "limit-reached"),
    (Code::NoReplayFree, "no-replay-free"),
    (Code::UnknownCall, "unknown-call"),
    (Code::KeyReused, "key-reused"),
    (Code::KeyTooOld, "key-too-old"),
    (Code::VersionNotInForce, "version-not-in-force"),
    (Code::JustSkipped, "just-skipped"),
    (Code::Slowed, "slowed"),
    (Code::Overloaded, "overloaded"),
];

/// The name under which a code travels.
pub fn name_of(code: Code) -> &'static str {
    NAMES.iter().find(|(known, _)| *known == code).map_or("other", |(_, name)| name)
}

/// Reads a refusal from its text and the name of its code.
pub fn read(text: String, name: &str, retry: bool) -> Refusal {
    let code = code_named(name).unwrap_or(match text.as_str() {
        NO_KEYS_YET => Code::NoKeysYet,
        DRAINED | RETIRED => Code::Drained,
        _ if text.ends_with(REMEDY) => Code::UnfitType,
        _ => Code::Other,
    });
    let reason = if text == LACKS_CALL { unknown_call_reason() } else { text };
    Refusal::new(reason, retry).with_code(code)
}

fn code_named(name: &str) -> Option<Code> {
    NAMES.iter().find(|(_, known)| *known == name).map(|(code, _)| *code)
}

/// Reads a text that travels without a field for its code, and drops the tag that release 0.2.4 may have left in it.
pub fn read_text(mut text: String) -> String {
    if let Some((bare, name)) = text.strip_suffix(']').and_then(|rest| rest.rsplit_once(TAG))
        && (name == "other" || code_named(name).is_some())
    {
        text.truncate(bare.len());
    }
    text
}

/// Reads the activity of a replica that does not run.
pub fn read_stopped(reason: String) -> ReplicaActivity {
    if reason == STARTING { ReplicaActivity::Starting } else { ReplicaActivity::Stopped(reason) }
}

/// Whether a node has denied a call because this name is deleted. A denial travels without a code.
pub fn denies_deleted_name(denial: &str, name: &str) -> bool {
    denial.contains(&deleted_reason(name))
}

impl From<(String, bool)> for Refusal {
    /// The pair does not say whether the request may still take effect. That is possible whenever a retry may help.
    fn from((text, retry): (String, bool)) -> Self {
        Refusal { in_doubt: retry, ..Refusal::new(read_text(text), retry) }
    }
}

impl From<Refusal> for (String, bool) {
    fn from(refusal: Refusal) -> Self {
        (refusal.reason, refusal.retry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::codec::{Bincode, Codec};
    use crate::ports::transport::Outcome;

    #[test]
    fn each_code_travels_as_in_release_0_2_4() {
        let no_keys = "the first plain or timed key of a group needs version 4 of Lovebird's rules: all its members must run a release that \
                       has it, and answer, and no hold may be set";
        let drained = "the service has stopped for a reshape: try again later. If no reshape runs, an operator must repeat or abort it";
        let unfit = "a map: add `const ENCODING: Encoding = Encoding::SelfDescribing;` to the service, and `ENCODING_SINCE` if it already runs";
        for (code, name, text) in [
            (Code::UnfitType, "other", unfit),
            (Code::SessionsFull, "sessions-full", "any text"),
            (Code::LimitReached, "limit-reached", "any text"),
            (Code::NoReplayFree, "no-replay-free", "any text"),
            (Code::UnknownCall, "unknown-call", "any text"),
            (Code::KeyReused, "key-reused", "any text"),
            (Code::VersionNotInForce, "version-not-in-force", "any text"),
            (Code::NoKeysYet, "other", no_keys),
            (Code::Drained, "other", drained),
            (
                Code::Drained,
                "other",
                "a reshape has replaced this cluster: its nodes must restart on the new data",
            ),
            (Code::Other, "other", "the card has reached its limit of 100 [refusal: limit-reached]"),
        ] {
            assert_eq!(name_of(code), name);
            assert_eq!(read(text.to_owned(), name, true), Refusal::temporary(text).with_code(code));
        }
        assert_eq!(read("any text".to_owned(), "of-a-later-release", false), Refusal::permanent("any text"));
    }

    #[test]
    fn the_sentences_without_a_code_keep_their_wording() {
        assert_eq!(
            read_stopped("the group is still starting on this node".to_owned()),
            ReplicaActivity::Starting
        );
        let denial = "access denied: seats was deleted with all its groups, and cannot be used again: use another name";
        assert!(denies_deleted_name(denial, "seats"));
    }

    #[test]
    fn a_call_that_an_older_node_lacks_names_the_way_on() {
        let text = "the node or its transport lacks this call: upgrade them";
        let refusal = read(text.to_owned(), "unknown-call", true);
        assert!(refusal.reason.ends_with("or go through release 0.2.4 first"), "{refusal}");
    }

    #[test]
    fn a_named_call_carries_a_refusal_as_a_pair_without_a_tag() {
        let pair = |text: &str| Bincode::encode(&(text.to_owned(), false)).unwrap();
        assert_eq!(Bincode::encode(&Refusal::permanent("no")).unwrap(), pair("no"));
        for (sent, read) in [("no [refusal: unknown-call]", "no"), ("nodes [1, 2]", "nodes [1, 2]")] {
            assert_eq!(Bincode::decode::<Refusal>(&pair(sent)).unwrap(), Refusal::permanent(read));
        }
    }

    #[test]
    fn a_refusal_takes_no_more_room_in_an_outcome_than_a_commit() {
        assert!(size_of::<Refusal>() <= size_of::<(u64, bytes::Bytes)>());
        assert!(size_of::<Outcome>() <= 48);
    }
}
