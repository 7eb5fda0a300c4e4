//! One stable sort for all types.

use std::cmp::Ordering;

/// Sorts without compiling the sort again. It allocates, and calls the key through a pointer, so keep it off the path of a request.
pub trait SharedSort<T> {
    /// Gives the same order as `sort_by_cached_key`: it is stable, and asks for each key once, from the first item to the last.
    fn shared_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        let mut keys = Vec::with_capacity(self.len());
        for item in &*self {
            keys.push(key(item));
        }
        for (one, other) in sorting_swaps(keys.len(), &|one, other| keys[one].cmp(&keys[other])) {
            self.swap(one, other);
        }
    }
}

/// The swaps that sort `count` items. `compare` gets the positions that two items have before the first swap.
fn sorting_swaps(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    // `sources[place]` is the position of the item that belongs at `place`.
    let mut sources: Vec<usize> = (0..count).collect();
    sources.sort_by(|one, other| compare(*one, *other));

    // Follow each cycle of that permutation. A swap fills one place for good, and carries the displaced item on to the next.
    let mut swaps = Vec::new();
    for start in 0..count {
        let mut place = start;
        while sources[place] != start {
            let source = std::mem::replace(&mut sources[place], place);
            swaps.push((place, source));
            place = source;
        }
        sources[place] = place;
    }
    swaps
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::prelude::*;

    use super::SharedSort;

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(mut items in prop::collection::vec((0..6u8, any::<u8>()), 0..40)) {
            let mut expected = items.clone();
            expected.sort_by_key(|(key, _)| *key);
            items.shared_sort_by_key(|(key, _)| *key);
            prop_assert_eq!(items, expected);
        }
    }
}
