//! Builds ordered maps with little generated code.

use std::collections::BTreeMap;

/// `Iterator::collect` sorts the items of a `BTreeMap` first, and compiles the whole sort again for each call site.
/// In a debug build that is about 20 KB of code each time.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Gives the same map as `collect`: of several items with one key, the last one counts.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}
