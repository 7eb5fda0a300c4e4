//! Keeps the sessions and keys of one caller apart from those of all others.
//!
//! The node that knows the caller translates each request, so the log and its rules need no owners.
//!
//! | the caller sends | the log has |
//! |---|---|
//! | the name of a numbered key, or the hash of a plain key | a hash of that and of the caller |
//! | a *token* | the id of its session. Ids are consecutive, so the token is the id, encrypted for this caller |
//!
//! Stored keys depend on these hashes, so never change them.

use sha2::{Digest, Sha256};

use crate::format::once::{FIRST_MARKED, HASH_MASK};
use crate::format::record::Number;

const FEISTEL_ROUNDS: u8 = 8;

/// The idempotency keys of one caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyScope([u8; 32]);

impl KeyScope {
    pub(crate) fn new(caller: &str) -> KeyScope {
        KeyScope(Sha256::digest(caller).into())
    }

    /// The name under which the log has a numbered key.
    pub fn name(self, name: &str) -> String {
        let hash = Sha256::new().chain_update(self.0).chain_update(name).finalize();
        hash[..16].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The number under which the log has a plain or timed key.
    pub(crate) fn once(self, number: Number) -> Number {
        let hash = keyed_hash(&self.0, number.session);
        Number { session: number.session & !HASH_MASK | hash & HASH_MASK, ..number }
    }
}

/// A secret permutation of the session ids, for one caller in one group.
pub(crate) struct SessionCipher([u8; 32]);

impl SessionCipher {
    pub(crate) fn new(secret: &[u8; 32], caller: KeyScope, group: u32) -> SessionCipher {
        let key = Sha256::new().chain_update(secret).chain_update(caller.0).chain_update(group.to_le_bytes());
        SessionCipher(key.finalize().into())
    }

    pub(crate) fn token_of(&self, session: u64) -> u64 {
        self.permute(session, 0..FEISTEL_ROUNDS)
    }

    /// A token that this caller has not got stands for a random id. No session has that, so it counts as expired.
    pub(crate) fn session_of(&self, token: u64) -> u64 {
        self.permute(token, (0..FEISTEL_ROUNDS).rev())
    }

    /// Runs a Feistel network until the result can be a session's id again. So must `value`.
    fn permute(&self, mut value: u64, rounds: impl Iterator<Item = u8> + Clone) -> u64 {
        loop {
            for round in rounds.clone() {
                let low_half = value & u64::from(u32::MAX);
                let mask = keyed_hash(&self.0, u64::from(round) << 32 | low_half) << 32;
                value = (value ^ mask).rotate_left(32);
            }
            value = value.rotate_left(32);
            if (1..FIRST_MARKED).contains(&value) {
                return value;
            }
        }
    }
}

fn keyed_hash(key: &[u8; 32], value: u64) -> u64 {
    let hash = Sha256::new().chain_update(key).chain_update(value.to_le_bytes()).finalize();
    u64::from_le_bytes(hash[..8].try_into().expect("the slice has this length"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::once::Once;

    #[test]
    fn a_token_works_only_for_its_caller_its_group_and_its_secret() {
        let cipher = |secret, caller, group| SessionCipher::new(&[secret; 32], KeyScope::new(caller), group);
        for session in (1..50).chain([u64::MAX / 2, FIRST_MARKED - 1]) {
            let token = cipher(1, "ada", 0).token_of(session);
            assert!((1..FIRST_MARKED).contains(&token));
            assert_eq!(cipher(1, "ada", 0).session_of(token), session);
            for other in [cipher(2, "ada", 0), cipher(1, "bob", 0), cipher(1, "ada", 2)] {
                assert_ne!(other.session_of(token), session);
            }
        }
    }

    #[test]
    fn a_scoped_key_keeps_its_kind_and_its_time() {
        for is_timed in [false, true] {
            let (number, _) = Once::number("invoice", is_timed, 70_000);
            let [ada, bob] =
                ["ada", "bob"].map(|caller| Once::of(KeyScope::new(caller).once(number), None).unwrap());
            assert_ne!(ada.id, bob.id);
            assert_eq!((Once::is_timed(ada.id), ada.seconds), (is_timed, 70_000));
        }
        assert_eq!(KeyScope::new("client/ada").name("web"), "c768b007116946ba1e2d20c385676905");
    }
}
