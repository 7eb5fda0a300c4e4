//! An ordered map whose clone takes no time, so that a snapshot or a new leader stops no commands.
//!
//! It is a B-tree whose clones share their nodes. A change copies the shared nodes on its path. General
//! persistent maps have nodes of a fixed size, of which a third is empty. Here a leaf grows and shrinks with
//! its entries, because there may be many millions of small ones. Only the root may be empty.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;
use std::{fmt, slice};

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A leaf is split above this size. Tests use tiny nodes, so that a few entries make a deep tree.
const LEAF_BYTES: usize = if cfg!(any(test, madsim)) { 256 } else { 4096 };

/// An inner node is split above this number of children.
const CHILDREN_MAX: usize = if cfg!(any(test, madsim)) { 8 } else { 128 };

/// See the module. Its encoding is that of a `BTreeMap`.
#[derive(Clone)]
pub(super) struct SharedMap<K, V> {
    root: Arc<Node<K, V>>,
    len: usize,
}

/// In bincode, its encoding is that of a `BTreeSet`.
pub(super) type SharedSet<K> = SharedMap<K, ()>;

#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Inner(Vec<Child<K, V>>),
}

/// A node, and a lower bound of its keys. The bound of a first child has no meaning.
type Child<K, V> = (K, Arc<Node<K, V>>);

fn child_for<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &[Child<K, V>], key: &Q) -> usize {
    children[1..].partition_point(|(bound, _)| bound.borrow() <= key)
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn is_empty(&self) -> bool {
        match self {
            Node::Leaf(entries) => entries.is_empty(),
            Node::Inner(children) => children.is_empty(),
        }
    }

    /// Returns the value that was replaced.
    fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Node::Leaf(entries) => match search(entries, &key) {
                Ok(at) => Some(std::mem::replace(&mut entries[at].1, value)),
                Err(at) => {
                    if entries.len() == entries.capacity() {
                        entries.reserve_exact(1 + entries.len() / 32);
                    }
                    entries.insert(at, (key, value));
                    None
                }
            },
            Node::Inner(children) => {
                let at = child_for(children, &key);
                let child = Arc::make_mut(&mut children[at].1);
                let replaced = child.insert(key, value);
                if let Some(upper) = child.split() {
                    children.insert(at + 1, upper);
                }
                replaced
            }
        }
    }

    /// Takes the upper half out of a node that is too large.
    fn split(&mut self) -> Option<Child<K, V>> {
        match self {
            Node::Leaf(entries) if entries.len() > 1 && size_of_val(&entries[..]) > LEAF_BYTES => {
                let upper = entries.split_off(entries.len() / 2);
                entries.shrink_to_fit();
                Some((upper[0].0.clone(), Arc::new(Node::Leaf(upper))))
            }
            Node::Inner(children) if children.len() > CHILDREN_MAX => {
                let upper = children.split_off(children.len() / 2);
                children.shrink_to_fit();
                Some((upper[0].0.clone(), Arc::new(Node::Inner(upper))))
            }
            _ => None,
        }
    }

    fn remove(&mut self, key: &K) -> Option<V> {
        match self {
            Node::Leaf(entries) => {
                let at = search(entries, key).ok()?;
                let (_, value) = entries.remove(at);
                if entries.capacity() > entries.len() + entries.len() / 4 + 4 {
                    entries.shrink_to_fit();
                }
                Some(value)
            }
            Node::Inner(children) => {
                let at = child_for(children, key);
                let removed = Arc::make_mut(&mut children[at].1).remove(key);
                if children[at].1.is_empty() {
                    children.remove(at);
                }
                removed
            }
        }
    }
}

impl<K, V> SharedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn first_key(&self) -> Option<&K> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(entries) => return entries.first().map(|(key, _)| key),
                Node::Inner(children) => node = &children[0].1,
            }
        }
    }

    pub(super) fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter { path: Vec::new(), leaf: [].iter() };
        iter.enter(&self.root);
        iter
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(entries) => return Some(&entries[search(entries, key).ok()?].1),
                Node::Inner(children) => node = &children[child_for(children, key)].1,
            }
        }
    }

    pub(super) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(entries) => {
                    let at = search(entries, key).ok()?;
                    return Some(&mut entries[at].1);
                }
                Node::Inner(children) => {
                    let at = child_for(children, key);
                    node = &mut children[at].1;
                }
            }
        }
    }

    pub(super) fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(&key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(&key).expect("the map has this key now")
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        let root = Arc::make_mut(&mut self.root);
        self.len += usize::from(root.insert(key, value).is_none());
        if let Some(upper) = root.split() {
            let lower = (upper.0.clone(), self.root.clone());
            self.root = Arc::new(Node::Inner(vec![lower, upper]));
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let removed = Arc::make_mut(&mut self.root).remove(key)?;
        self.len -= 1;
        // An inner root keeps at least two children, so it never becomes empty.
        while let Node::Inner(children) = &*self.root
            && let [(_, only)] = &children[..]
        {
            self.root = only.clone();
        }
        Some(removed)
    }

    /// The entries whose keys are at least `key`.
    pub(super) fn iter_from(&self, key: &K) -> Iter<'_, K, V> {
        let mut path = Vec::new();
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(entries) => {
                    let (Ok(at) | Err(at)) = search(entries, key);
                    return Iter { path, leaf: entries[at..].iter() };
                }
                Node::Inner(children) => {
                    let at = child_for(children, key);
                    path.push(children[at + 1..].iter());
                    node = &children[at].1;
                }
            }
        }
    }
}

/// The entries of a map, in the order of their keys.
pub(super) struct Iter<'a, K, V> {
    /// For each level above the leaf: the children that are not visited yet.
    path: Vec<slice::Iter<'a, Child<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iter<'a, K, V> {
    fn enter(&mut self, node: &'a Node<K, V>) {
        match node {
            Node::Leaf(entries) => self.leaf = entries.iter(),
            Node::Inner(children) => self.path.push(children.iter()),
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = &'a (K, V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(entry);
            }
            match self.path.last_mut()?.next() {
                Some((_, child)) => self.enter(child),
                None => _ = self.path.pop(),
            }
        }
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (key, value) in self.iter() {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K: Deserialize<'de> + Ord + Clone, V: Deserialize<'de> + Clone> Deserialize<'de>
    for SharedMap<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(PhantomData))
    }
}

struct Entries<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord + Clone, V: Deserialize<'de> + Clone> Visitor<'de> for Entries<K, V> {
    type Value = SharedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = SharedMap::default();
        while let Some((key, value)) = entries.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand_xoshiro::Xoshiro256PlusPlus;
    use rand_xoshiro::rand_core::{Rng, SeedableRng};

    use super::*;
    use crate::format::codec::{Bincode, Codec};

    #[test]
    fn a_map_and_all_its_clones_agree_with_ordinary_maps() {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut map = SharedMap::<u64, u64>::default();
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        for step in 0..30_000 {
            let key = random.next_u64() % 3000;
            let shrinks = step / 5000 % 2 == 1;
            match random.next_u64() % 4 {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                _ if shrinks => {
                    let first = map.first_key().copied();
                    assert_eq!(
                        first.and_then(|first| map.remove(&first)),
                        model.pop_first().map(|(_, value)| value)
                    );
                }
                _ => {
                    *map.get_or_default(key) += step;
                    *model.entry(key).or_insert(0) += step;
                }
            }
            let expected = model.range(key..).take(3).map(|(key, value)| (*key, *value));
            assert!(map.iter_from(&key).take(3).copied().eq(expected));
            if step % 700 == 0 {
                clones.push((map.clone(), Bincode::encode(&model).unwrap()));
            }
        }
        for (clone, bytes) in clones {
            assert_eq!(Bincode::encode(&clone).unwrap(), bytes);
            assert_eq!(Bincode::decode::<SharedMap<u64, u64>>(&bytes).unwrap(), clone);
        }
    }

    #[test]
    fn a_set_has_the_encoding_of_an_ordinary_set() {
        let mut set = SharedSet::<(u64, u64)>::default();
        set.insert((700, 1), ());
        assert_eq!(Bincode::encode(&set), Bincode::encode(&BTreeSet::from([(700_u64, 1_u64)])));
    }
}
