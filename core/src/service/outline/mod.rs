//! Values as trees that tests and rehearsals can compare.
//!
//! Equal values need not have equal bytes, because each `HashMap` has an order of its own. Their outlines are equal.

pub(crate) mod digest;
mod recorder;
mod serializer;

use std::fmt;

use serde::Serialize;

pub(super) use recorder::{record_event, record_part};
pub use recorder::{recording_events, recording_parts};

/// A value as serde sees it. `{:?}` shows it in one line, and `{:#?}` with a line for each part.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Outline {
    /// A value without parts, such as `true`, `None` or a plain variant.
    Name(&'static str),
    /// An integer below zero.
    Negative(i128),
    /// Any other integer.
    Natural(u128),
    /// The bits of an `f64`, so that a NaN equals itself.
    Float(u64),
    /// A string or a character.
    Text(String),
    /// A byte string.
    Bytes(Vec<u8>),
    /// A sequence whose order counts.
    List(Vec<Outline>),
    /// The sorted items of a hash set or a heap.
    Set(Vec<Outline>),
    /// The sorted entries of a map.
    Map(Vec<(Outline, Outline)>),
    /// A tuple. Only a variant has a name, because the name of a type may change between releases.
    Tuple(&'static str, Vec<Outline>),
    /// A struct, with a name as for a tuple.
    Struct(&'static str, Vec<(&'static str, Outline)>),
}

impl Outline {
    /// The outline of a value. If the value refuses to be serialized, its reason stands in its place.
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Outline {
        serializer::outline(value).unwrap_or_else(|error| Outline::Text(error.to_string()))
    }

    /// The name of the variant, or an empty text for a value that is no enum.
    pub fn variant(&self) -> &'static str {
        match self {
            Outline::Name(name) | Outline::Tuple(name, _) | Outline::Struct(name, _) => name,
            _ => "",
        }
    }

    /// The same value with all its sequences sorted.
    pub fn unordered(&self) -> Outline {
        match self {
            Outline::List(items) | Outline::Set(items) => {
                Outline::Set(sorted(items.iter().map(Outline::unordered).collect()))
            }
            Outline::Map(entries) => {
                Outline::Map(entries.iter().map(|(key, value)| (key.clone(), value.unordered())).collect())
            }
            Outline::Tuple(name, items) => {
                Outline::Tuple(name, items.iter().map(Outline::unordered).collect())
            }
            Outline::Struct(name, fields) => Outline::Struct(
                name,
                fields.iter().map(|(field, value)| (*field, value.unordered())).collect(),
            ),
            Outline::Bytes(bytes) => Outline::Bytes(sorted(bytes.clone())),
            other => other.clone(),
        }
    }
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items
}

/// Keeps a key or an item of a set in one line, even under `{:#?}`.
fn in_one_line(outline: &Outline) -> impl fmt::Debug {
    fmt::from_fn(move |f| write!(f, "{outline:?}"))
}

impl fmt::Debug for Outline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outline::Name(name) => f.write_str(name),
            Outline::Negative(number) => write!(f, "{number}"),
            Outline::Natural(number) => write!(f, "{number}"),
            Outline::Float(bits) => write!(f, "{:?}", f64::from_bits(*bits)),
            Outline::Text(text) => write!(f, "{text:?}"),
            Outline::Bytes(bytes) => write!(f, "b\"{}\"", bytes.escape_ascii()),
            Outline::List(items) => f.debug_list().entries(items).finish(),
            Outline::Set(items) => f.debug_set().entries(items.iter().map(in_one_line)).finish(),
            Outline::Map(entries) => {
                f.debug_map().entries(entries.iter().map(|(key, value)| (in_one_line(key), value))).finish()
            }
            Outline::Tuple(name, items) => {
                items.iter().fold(&mut f.debug_tuple(name), |tuple, item| tuple.field(item)).finish()
            }
            Outline::Struct("", fields) => f
                .debug_map()
                .entries(fields.iter().map(|(field, value)| (Outline::Name(field), value)))
                .finish(),
            Outline::Struct(name, fields) => fields
                .iter()
                .fold(&mut f.debug_struct(name), |all, (field, value)| all.field(field, value))
                .finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BinaryHeap, HashMap, HashSet};

    use super::*;

    #[test]
    fn the_order_of_hash_tables_and_heaps_does_not_count() {
        let value = |items: Vec<u32>| {
            let map: HashMap<_, _> = items.iter().map(|item| (*item, f64::NAN)).collect();
            let set: HashSet<_> = items.iter().copied().collect();
            Outline::of(&(map, Some(Box::new(set)), BinaryHeap::from(items)))
        };
        assert_eq!(value((0..50).collect()), value((0..50).rev().collect()));
    }

    #[test]
    fn the_order_of_a_list_counts_even_if_it_holds_sets() {
        let list = |items: [u32; 2]| Outline::of(&items.map(|item| HashSet::from([item])).to_vec());
        assert_ne!(list([1, 2]), list([2, 1]));
        assert_eq!(list([1, 2]).unordered(), list([2, 1]).unordered());
    }

    #[test]
    fn an_outline_looks_like_rust() {
        #[derive(Serialize)]
        enum Command {
            Pay { to: &'static str, cents: Option<i32> },
        }
        let outline = Outline::of(&Command::Pay { to: "a", cents: Some(-5) });
        assert_eq!(format!("{outline:?}"), r#"Pay { to: "a", cents: Some(-5) }"#);
    }
}
