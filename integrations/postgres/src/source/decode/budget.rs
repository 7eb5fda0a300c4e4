//! Bounds the memory of a decoded row. A few bytes of JSON can become hundreds, and only the user's type knows which of
//! them it keeps. So this module stands between that type and its input, and counts what the type takes.
//!
//! The count is an estimate. It follows the way in which the collections of the standard library and of serde_json grow.

use std::any::type_name;
use std::cell::Cell;
use std::fmt;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

use super::row::Unfit;

/// What the allocator adds to a block, at most.
const BLOCK_OVERHEAD: usize = 32;

/// The memory that is left for one change.
#[derive(Clone)]
pub(crate) struct Budget {
    limit: usize,
    /// The bytes that are left. `None` once the limit has been exceeded.
    left: Cell<Option<usize>>,
    costliest: Cell<Option<Cost>>,
}

/// What one value of a row has taken.
#[derive(Clone, Copy)]
struct Cost {
    place: usize,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Budget {
        Budget { limit: bytes, left: Cell::new(Some(bytes)), costliest: Cell::new(None) }
    }

    /// Subtracts the bytes that the change already occupies.
    pub(crate) fn without(self, bytes: usize) -> Budget {
        self.left.set(self.left.get().map(|left| left.saturating_sub(bytes)));
        self
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Counts what `read` spends as the cost of the column with the index `place`.
    pub(super) fn for_value<T>(&self, place: usize, read: impl FnOnce() -> T) -> T {
        let before = self.left.get().unwrap_or(0);
        let value = read();
        let bytes = before - self.left.get().unwrap_or(0);
        if bytes > self.costliest.get().map_or(0, |cost| cost.bytes) {
            self.costliest.set(Some(Cost { place, bytes }));
        }
        value
    }

    /// The index of the column that has taken the most memory. The budget may well run out at a later, small one.
    pub(super) fn costliest(&self) -> Option<usize> {
        self.costliest.get().map(|cost| cost.place)
    }

    pub(super) fn decode<'de, T: DeserializeOwned>(
        &self,
        input: impl Deserializer<'de, Error = Unfit>,
    ) -> Result<T, Unfit> {
        let decoded = T::deserialize(self.meter(input));
        if self.left.get().is_some() {
            return decoded;
        }
        // A type may have replaced the error by a default.
        Err(Unfit::too_large(decoded.err().and_then(|unfit| unfit.column)))
    }

    /// Fails if a `T` would be too large, and otherwise spends nothing.
    pub(super) fn rehearse<'de, T: DeserializeOwned>(
        &self,
        input: impl Deserializer<'de, Error = Unfit>,
    ) -> Result<(), Unfit> {
        match self.clone().decode::<T>(input) {
            Err(unfit) if unfit.is_too_large => self.spend(usize::MAX),
            _ => Ok(()),
        }
    }

    pub(super) fn spend<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        self.left.set(self.left.get().and_then(|left| left.checked_sub(bytes)));
        if self.left.get().is_some() { Ok(()) } else { Err(E::custom("the row takes too much memory")) }
    }

    /// A text counts twice, because the source encodes it for its target while the row still exists.
    fn spend_on_text<E: de::Error>(&self, length: usize) -> Result<(), E> {
        self.spend(if length == 0 { 0 } else { 2 * length + BLOCK_OVERHEAD })
    }

    fn meter<T>(&self, inner: T) -> Metered<'_, T> {
        Metered { inner, budget: self }
    }

    fn visit<V>(&self, inner: V, shape: Shape) -> Visiting<'_, V> {
        Visiting { inner, budget: self, shape }
    }
}

/// Where a type puts the elements or the entries that it reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Into itself, as a struct or a tuple does. So they are counted with whatever holds it.
    Fixed,
    Growing,
}

/// The memory of a `Vec<T>` with `count` elements.
fn list_bytes<T>(count: usize) -> usize {
    // For `flatten` and `untagged`, serde fills a buffer. The type later copies that, where we cannot see it.
    let is_buffer = type_name::<T>().contains("::content::Content");
    let element = size_of::<T>() + if is_buffer { size_of::<serde_json::Value>() } else { 0 };
    count.next_power_of_two().max(4) * element + BLOCK_OVERHEAD
}

/// The memory of a map with `count` entries of `entry` bytes each. `own` is the size of the map's type, which shows what kind it is.
fn map_bytes(own: usize, entry: usize, count: usize) -> usize {
    const NODE_ENTRIES: usize = 11;
    // A hash table has a hasher, which makes it larger than a B-tree, and than an enum with one.
    if own < size_of::<std::collections::HashMap<(), ()>>() {
        // Keys that come in order leave the nodes half empty.
        let nodes = if count <= NODE_ENTRIES { 1 } else { 1 + count.div_ceil(NODE_ENTRIES / 2 + 1) };
        return nodes * (NODE_ENTRIES * entry + BLOCK_OVERHEAD);
    }
    // A table is at most seven eighths full. One that keeps its order also has a hash and an index for each entry.
    let capacity = (count * 8).div_ceil(7).next_power_of_two().max(4) * 7 / 8;
    capacity * (entry + 2 * size_of::<usize>()) + 2 * BLOCK_OVERHEAD
}

/// A deserializer, a seed or an enum whose content is counted.
struct Metered<'a, T> {
    inner: T,
    budget: &'a Budget,
}

macro_rules! requests {
    ($shape:ident: $($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* self.budget.visit(visitor, Shape::$shape))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Metered<'_, D> {
    type Error = D::Error;

    requests!(Growing:
        deserialize_any() deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_option() deserialize_unit() deserialize_seq() deserialize_map()
    );

    requests!(Fixed:
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    );

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_identifier(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_ignored_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Metered<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.budget.meter(input))
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Metered<'a, A> {
    type Error = A::Error;
    type Variant = Metered<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, content) = self.inner.variant_seed(seed)?;
        Ok((name, self.budget.meter(content)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Metered<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.budget.meter(seed))
    }

    requests!(Fixed: tuple_variant(length: usize) struct_variant(fields: &'static [&'static str]));
}

struct Visiting<'a, V> {
    inner: V,
    budget: &'a Budget,
    shape: Shape,
}

macro_rules! scalars {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<V::Value, E> {
            self.inner.$method(value)
        }
    )*};
}

macro_rules! texts {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<V::Value, E> {
            self.budget.spend_on_text::<E>(value.len())?;
            self.inner.$method(value)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Visiting<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    scalars!(
        visit_bool(bool) visit_char(char) visit_f32(f32) visit_f64(f64)
        visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128)
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128)
    );

    texts!(
        visit_str(&str) visit_borrowed_str(&'de str) visit_string(String)
        visit_bytes(&[u8]) visit_borrowed_bytes(&'de [u8]) visit_byte_buf(Vec<u8>)
    );

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.budget.meter(content))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.budget.meter(content))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.budget.meter(variant))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
        let growth = Growth::new(self.budget, self.shape, size_of::<V::Value>());
        self.inner.visit_seq(Collection { inner, growth })
    }

    fn visit_map<A: MapAccess<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
        let growth = Growth::new(self.budget, self.shape, size_of::<V::Value>());
        self.inner.visit_map(Collection { inner, growth })
    }
}

/// The input of a list or a map. Each element is paid for before the type gets it.
struct Collection<'a, A> {
    inner: A,
    growth: Growth<'a>,
}

struct Growth<'a> {
    budget: &'a Budget,
    shape: Shape,
    /// The sizes of the collection's type, and of a map's keys.
    own_bytes: usize,
    key_bytes: usize,
    count: usize,
    paid: usize,
}

impl<'a> Growth<'a> {
    fn new(budget: &'a Budget, shape: Shape, own_bytes: usize) -> Self {
        Growth { budget, shape, own_bytes, key_bytes: 0, count: 0, paid: 0 }
    }

    fn grow_to<E: de::Error>(&mut self, bytes: usize) -> Result<(), E> {
        let more = bytes.saturating_sub(self.paid);
        self.paid += more;
        self.budget.spend(more)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Collection<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let growth = &mut self.growth;
        let element = self.inner.next_element_seed(growth.budget.meter(seed))?;
        if element.is_some() && growth.shape == Shape::Growing {
            // A list only grows when it is full.
            if growth.count == 0 || growth.count.is_power_of_two() {
                growth.grow_to::<A::Error>(list_bytes::<S::Value>(growth.count + 1))?;
            }
            growth.count += 1;
        }
        Ok(element)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Collection<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.growth.key_bytes = size_of::<S::Value>();
        self.inner.next_key_seed(self.growth.budget.meter(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let growth = &mut self.growth;
        let value = self.inner.next_value_seed(growth.budget.meter(seed))?;
        if growth.shape == Shape::Growing {
            growth.count += 1;
            let entry = growth.key_bytes + size_of::<S::Value>();
            growth.grow_to::<A::Error>(map_bytes(growth.own_bytes, entry, growth.count))?;
        }
        Ok(value)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use serde::Deserialize;
    use serde_json::Value;

    use super::super::{Column, Kind, row_within};
    use super::*;

    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the memory counts")]
    struct One<T> {
        value: T,
    }

    /// Whether a list of 10,000 such elements fits into 256 KiB.
    fn fits<T: DeserializeOwned>(element: &str) -> bool {
        let columns = [Column { name: "value".into(), kind: Kind::Json }];
        let text = format!("[{}]", [element; 10_000].join(","));
        let decoded = row_within::<One<T>>(&columns, &[Some(&text)], &Budget::new(256 << 10));
        decoded.inspect_err(|unfit| assert!(unfit.is_too_large, "{unfit}")).is_ok()
    }

    #[test]
    fn only_what_the_type_keeps_counts() {
        let object = r#"{"value":1,"other":["a","b",{"c":2}]}"#;
        assert!(fits::<Vec<One<u64>>>(object));
        assert!(fits::<de::IgnoredAny>(object));
        assert!(!fits::<Value>(object));
        assert!(fits::<Vec<u64>>("1"));
        assert!(!fits::<Vec<Value>>("1"));
        assert!(!fits::<Vec<BTreeMap<u8, u8>>>(r#"{"1":1}"#));
        assert!(!fits::<Vec<HashMap<u8, u8>>>(r#"{"1":1}"#));
        assert!(!fits::<Vec<Result<Box<str>, ()>>>(r#"{"Ok":"text"}"#));
    }

    #[test]
    fn the_costliest_column_is_blamed_and_not_the_last_one() {
        let columns = ["large", "small"].map(|name| Column { name: name.into(), kind: Kind::Text });
        let texts = ["x".repeat(4500), "x".repeat(1000)];
        let values = [Some(texts[0].as_str()), Some(texts[1].as_str())];
        let decoded = row_within::<BTreeMap<String, String>>(&columns, &values, &Budget::new(10_000));
        assert_eq!(decoded, Err(Unfit::too_large(Some("large".to_owned()))));
    }

    #[test]
    fn a_type_that_forgives_errors_does_not_get_half_a_value() {
        struct Lenient;
        impl<'de> Deserialize<'de> for Lenient {
            fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Lenient, D::Error> {
                drop(Value::deserialize(input));
                Ok(Lenient)
            }
        }
        assert!(!fits::<Lenient>("1"));
    }
}
