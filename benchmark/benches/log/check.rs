//! Reads all acknowledged entries back and compares them.

use crate::payload::payload;
use crate::store::{Outcome, Store};

/// Checks that a store contains exactly the entries 1 to `entries`, with the right payloads.
pub(crate) fn check(name: &str, store: &dyn Store, entries: u64) -> Outcome<()> {
    let (mut found, mut wrong) = (0, None);
    store.read(1..u64::MAX, &mut |number, bytes| {
        found += 1;
        if wrong.is_none() && (number != found || bytes != payload(found)) {
            wrong = Some((found, number));
        }
    })?;
    if let Some((expected, number)) = wrong {
        return Err(format!("{name} does not hold entry {expected} as it was written, but {number}").into());
    }
    if found != entries {
        return Err(format!("{name} acknowledged {entries} entries and holds {found}").into());
    }
    Ok(())
}
