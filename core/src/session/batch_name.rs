//! The name of the session that holds the [key of a batch](crate::client::BatchKey), before version 9 of the library's rules.
//!
//! It is a fixed prefix, a hash of the key, and a hash of the request. The replicas treat it like any other session's name. Only a leader
//! looks inside, and refuses the same key with another request. Stored keys depend on this form, so never change it.

use sha2::{Digest, Sha256};

/// The prefix of each such name. An HTTP header cannot contain a newline, so no key of the form `NAME/NUMBER` from a header can collide
/// with it.
const MARK: &str = "\nbatch ";

const KEY_DIGITS: usize = 32;
const REQUEST_DIGITS: usize = 16;

/// The name for this key and this request.
pub(crate) fn of(key: &str, request: &[u8]) -> String {
    let mut name = MARK.to_owned();
    for (bytes, digits) in [(key.as_bytes(), KEY_DIGITS), (request, REQUEST_DIGITS)] {
        name.extend(Sha256::digest(bytes)[..digits / 2].iter().map(|byte| format!("{byte:02x}")));
    }
    name
}

/// The beginning that the names of all requests with the same key share. `None` for the name of a numbered key.
pub(super) fn key_part(name: &str) -> Option<&str> {
    let is_of_batch = name.starts_with(MARK) && name.len() == MARK.len() + KEY_DIGITS + REQUEST_DIGITS;
    name.get(..MARK.len() + KEY_DIGITS).filter(|_| is_of_batch)
}

/// The first 32 bits of the key's hash in this name. `None` for the name of a numbered key.
pub(crate) fn prefix_of(name: &str) -> Option<u32> {
    u32::from_str_radix(key_part(name)?.get(MARK.len()..MARK.len() + 8)?, 16).ok()
}

/// The beginning of the names with this [prefix](prefix_of).
pub(super) fn start_of(prefix: u32) -> String {
    format!("{MARK}{prefix:08x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_form_and_only_a_batch_has_a_key_part() {
        let name = of("abc", b"");
        assert_eq!(name, "\nbatch ba7816bf8f01cfea414140de5dae2223e3b0c44298fc1c14");
        assert_eq!(key_part(&name), Some(&name[..39]));
        assert_eq!(prefix_of(&name).map(start_of).as_deref(), Some(&name[..15]));
        assert_eq!([key_part(&name[..54]), key_part(&"x".repeat(55))], [None, None]);
    }
}
