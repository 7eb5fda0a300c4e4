//! The names of columns. **Users' tables store them**, so every release must give a field the same name.

use sha2::{Digest, Sha256};

pub(crate) const FEED: &str = "_feed";
pub(crate) const SHARD: &str = "_shard";
pub(crate) const INDEX: &str = "_index";
pub(crate) const ITEM: &str = "_item";
pub(crate) const TIME: &str = "_time";
pub(crate) const ROW: &str = "_row";
pub(crate) const VARIANT: &str = "_variant";
pub(crate) const EXTRA: &str = "_extra";
pub(crate) const EXACT: &str = "_exact";

// These two also begin the names of the parts of a key or a tuple.
pub(crate) const KEY: &str = "_key";
pub(crate) const VALUE: &str = "_value";

const OWN: [&str; 9] = [FEED, SHARD, INDEX, ITEM, TIME, ROW, VARIANT, EXTRA, EXACT];
const SYSTEM: [&str; 8] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid", "rowid", "_rowid_"];

/// PostgreSQL cuts off longer names.
const BYTES_MAX: usize = 63;

/// The column of a field. Different fields get different names, and none gets a name of the load or the database.
pub(crate) fn of_field(field: String) -> String {
    let begins_with =
        |prefix: &str| field.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix));
    if begins_with(KEY)
        || begins_with(VALUE)
        || OWN.iter().chain(&SYSTEM).any(|it| it.eq_ignore_ascii_case(&field))
    {
        return with_hash(&field, "field");
    }
    valid(field)
}

/// The column of one part of a key or a tuple.
pub(crate) fn of_part(whole: &str, part: impl std::fmt::Display) -> String {
    valid(format!("{whole}_{part}"))
}

/// The name itself, if a database can keep it, an error can show it, and it cannot be mistaken for one with a hash.
pub(crate) fn valid(name: String) -> String {
    let is_valid =
        (1..=BYTES_MAX).contains(&name.len()) && !name.contains(|c: char| c == '~' || c.is_control());
    if is_valid { name } else { with_hash(&name, "name") }
}

/// The beginning of the name, `~`, and a hash. Each `purpose` has its own hashes.
pub(crate) fn with_hash(name: &str, purpose: &str) -> String {
    let hash = Sha256::digest(format!("{purpose}:{name}"));
    let hash: String = hash[..6].iter().map(|byte| format!("{byte:02x}")).collect();
    let mut beginning: String = name.chars().filter(|c| !c.is_control()).collect();
    while beginning.len() + 1 + hash.len() > BYTES_MAX {
        beginning.pop();
    }
    format!("{beginning}~{hash}")
}

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
