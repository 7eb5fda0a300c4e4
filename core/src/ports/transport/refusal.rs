//! The codes of refusals. A caller decides by the [`Code`], never by the text.
//!
//! On the wire, the code has a field of its own beside the text. Inside a process, a refusal is only a `String`, because the types that
//! carry it are public and closed. So there the code is a tag at the end of the reason: `too many seats [refusal: limit-reached]`.
//!
//! Release 0.2.0 and older ones have no codes. Their clients recognize three sentences, so nodes must keep sending exactly these, even over
//! a program's own transport. A reason therefore gets no tag if its sentence already implies the right code. `implied` knows the
//! sentences. One refusal has no code: that of a type which bincode cannot hold. Its text ends with `codec::REMEDY`.
//!
//! | from the wire | the reason in this process | code |
//! |---|---|---|
//! | "no replay is free", no code (an older node) | `no replay is free` | `NoReplayFree` |
//! | "no replay is free", `no-replay-free` | `no replay is free` | `NoReplayFree` |
//! | "all replays are busy", `no-replay-free` | `all replays are busy [refusal: no-replay-free]` | `NoReplayFree` |
//! | "no replay is free", `other` | `no replay is free [refusal: other]` | `Other` |

/// The text of [`Code::SessionsFull`]. Older clients compare it, so never change it.
pub(crate) const SESSIONS_FULL: &str = "the memory for sessions is full; try again when clients have received earlier replies, or when \
                                        sessions have expired";

/// Part of the text of [`Code::LimitReached`]. Older clients look for it, so never change it.
pub(crate) const LIMIT_REACHED: &str = "has reached its limit of";

/// The text of [`Code::NoReplayFree`]. Older clients compare it, so never change it.
pub(crate) const NO_REPLAY_FREE: &str = "no replay is free";

/// A leader's refusal of a key until its group has switched. Clients look for it, so never change it.
pub(crate) const NO_KEYS_YET: &str = "the first plain or timed key of a group needs version 4 of Lovebird's rules: all its members must run a \
                                      release that has it, and answer, and no hold may be set";

const TAG: &str = " [refusal: ";

/// Longest name of a code.
const NAME_BYTES_MAX: usize = 32;

/// Why a node has refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Code {
    /// The memory for sessions is full.
    SessionsFull,
    /// The name of the group has reached one of its limits.
    LimitReached,
    /// Other jobs occupy the node's replays.
    NoReplayFree,
    /// The node, or the transport to it, does not know this [named call](super::calls).
    UnknownCall,
    /// No caller treats this refusal specially, or only a newer build knows its code.
    Other,
    /// The key of the command belongs to another request.
    KeyReused,
    /// The client has not sent the command, because the version that it needs is not in force.
    VersionNotInForce,
}

/// The names of the codes on the wire.
const NAMES: [(Code, &str); 7] = [
    (Code::SessionsFull, "sessions-full"),
    (Code::LimitReached, "limit-reached"),
    (Code::NoReplayFree, "no-replay-free"),
    (Code::UnknownCall, "unknown-call"),
    (Code::Other, "other"),
    (Code::KeyReused, "key-reused"),
    (Code::VersionNotInForce, "version-not-in-force"),
];

impl Code {
    /// The code of a refusal with this reason.
    pub fn of(reason: &str) -> Code {
        let (_, name) = split(reason);
        NAMES.iter().find(|(_, known)| *known == name).map_or(Code::Other, |(code, _)| *code)
    }

    /// Returns the reason for a refusal with this code and this text.
    pub fn mark(self, text: impl Into<String>) -> String {
        join(text.into(), self.name())
    }

    /// Whether a later call may succeed, although the leader has refused this one without `retry`. The leader does so to let the caller
    /// learn of the overload at once.
    pub(crate) fn is_overload(self) -> bool {
        matches!(self, Code::SessionsFull | Code::LimitReached)
    }

    fn name(self) -> &'static str {
        NAMES.iter().find(|(code, _)| *code == self).expect("each code has a name").1
    }
}

/// Splits a reason into its text and the name of its code, for the wire.
pub fn split(reason: &str) -> (&str, &str) {
    let tagged = reason.strip_suffix(']').and_then(|rest| rest.rsplit_once(TAG));
    tagged.filter(|(_, name)| is_name(name)).unwrap_or_else(|| (reason, implied(reason).name()))
}

/// A reason as people see it: without its code.
pub fn text(reason: &str) -> String {
    split(reason).0.to_owned()
}

/// Joins a text and the name of a code from the wire. An older node sends no name. An unknown name is kept, so that a node can pass it on.
pub fn join(text: String, name: &str) -> String {
    if !is_name(name) || split(&text).1 == name { text } else { format!("{text}{TAG}{name}]") }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'-'))
}

/// The code that an older node means by this text.
fn implied(text: &str) -> Code {
    match text {
        SESSIONS_FULL => Code::SessionsFull,
        NO_REPLAY_FREE => Code::NoReplayFree,
        _ if text.contains(LIMIT_REACHED) => Code::LimitReached,
        _ => Code::Other,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_sentences_of_older_builds_keep_their_wording_and_their_meaning() {
        let full = "the memory for sessions is full; try again when clients have received earlier replies, or when sessions have expired";
        for (code, sentence) in [
            (Code::SessionsFull, full),
            (Code::LimitReached, "seats has reached its limit of 5 commands a second"),
            (Code::NoReplayFree, "no replay is free"),
            (Code::Other, "the leader refused the command"),
        ] {
            assert_eq!(Code::of(&join(sentence.to_owned(), "")), code, "an older node sends no code");
            assert_eq!(code.mark(sentence), sentence, "an older client needs the exact sentence");
        }
    }

    #[test]
    fn the_sentences_without_a_code_keep_their_wording() {
        assert_eq!(
            crate::ports::transport::ReplicaActivity::STARTING,
            "the group is still starting on this node"
        );
        assert_eq!(
            crate::format::codec::REMEDY,
            "add `const ENCODING: Encoding = Encoding::SelfDescribing;` to the service, and `ENCODING_SINCE` if it already runs"
        );
    }

    #[test]
    fn the_code_of_a_newer_build_is_passed_on() {
        let reason = join(NO_REPLAY_FREE.to_owned(), "disk-full");
        assert_eq!((Code::of(&reason), split(&reason)), (Code::Other, (NO_REPLAY_FREE, "disk-full")));
    }

    proptest! {
        #[test]
        fn the_code_decides_whatever_the_text_says(
            text in ".{0,20}(has reached its limit of|no replay is free)?( \\[refusal: (other|sessions-full|)\\])?",
            (code, name) in prop::sample::select(&NAMES[..]),
        ) {
            let reason = code.mark(text);
            prop_assert_eq!(Code::of(&reason), code);
            let (text, sent) = split(&reason);
            prop_assert_eq!(sent, name);
            prop_assert_eq!(Code::of(&join(text.to_owned(), sent)), code);
        }
    }
}
