//! Searches a type for a part that bincode cannot read, without a value of that type.
//!
//! Each walk lets the type decode itself along one path of fields and variants, and ends with an error that says what is there. A path
//! that passes the key of a map or an element of a tuple needs a value for it. If no sample fits, the search misses what follows.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::decoder::Input;

type Name = &'static str;

/// Bytes that bincode reads as the usual keys: anything empty, numbers that are not zero, a UUID, a time and a date.
const SAMPLES: [&[u8]; 5] =
    [&[0; 256], &[1; 256], &[16; 256], b"\x142000-01-01T00:00:00Z", b"\x0a2000-01-01"];

const WALKS_MAX: usize = 100_000;

#[derive(Debug, thiserror::Error)]
#[error("the walk has ended")]
enum Found {
    Nothing,
    /// The visitor of a type, the names of its parts if they have some, and their number.
    Parts(Name, &'static [Name], usize),
    /// The sample does not fit this type.
    WrongSample(Name),
    Unfit(Name),
}

impl serde::de::Error for Found {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Found::Nothing
    }
}

/// The name of a type within `T` that needs a self-describing encoding.
pub(crate) fn unfit_part<T: DeserializeOwned>() -> Option<Name> {
    search(|walk| walk.enter(PhantomData::<T>).err())
}

fn search(run: fn(Walk<'_>) -> Option<Found>) -> Option<Name> {
    let (mut paths, mut seen, mut samples) = (vec![Vec::new()], BTreeSet::new(), BTreeMap::new());
    for _ in 0..WALKS_MAX {
        let path = paths.pop()?;
        match run(Walk { path: &path, samples: &samples, name: "", part: 0, fields: &[] }) {
            Some(Found::Unfit(name)) => return Some(name),
            Some(Found::Parts(visitor, fields, count)) => {
                // The variants of an enum have visitors with the same name.
                if seen.insert((visitor, fields, path.last().copied())) {
                    paths.extend((0..count.min(1024)).rev().map(|part| [&path[..], &[part]].concat()));
                }
            }
            Some(Found::WrongSample(name)) => {
                *samples.entry(name).or_insert(0) += 1;
                paths.push(path);
            }
            Some(Found::Nothing) | None => {}
        }
    }
    None
}

#[derive(Clone, Copy)]
struct Walk<'a> {
    /// The part to choose at each further level.
    path: &'a [usize],
    /// The sample to try for each type.
    samples: &'a BTreeMap<Name, usize>,
    /// The type at this level, the chosen part, and the names of its parts.
    name: Name,
    part: usize,
    fields: &'static [Name],
}

impl Walk<'_> {
    fn choose(self, visitor: Name, fields: &'static [Name], count: usize) -> Result<Self, Found> {
        let (&part, path) = self.path.split_first().ok_or(Found::Parts(visitor, fields, count))?;
        Ok(Walk { path, part, fields, ..self })
    }

    /// Never returns a value, so a type that ignores errors cannot make a list endless.
    fn enter<'de, T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Found> {
        seed.deserialize(Walk { name: type_name::<T::Value>(), ..self }).and(Err(Found::Nothing))
    }

    fn name_of_part<'de, T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Found> {
        seed.deserialize(self.fields[std::mem::take(&mut self.part)].into_deserializer())
    }
}

macro_rules! ends {
    ($found:expr => $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Found> {
            Err($found(self.name))
        }
    )*};
}

macro_rules! parts {
    ($($method:ident($($argument:tt: $type:ty),*) => $visit:ident($fields:expr, $count:expr);)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Found> {
            visitor.$visit(self.choose(type_name::<V>(), $fields, $count)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Walk<'_> {
    type Error = Found;

    ends!(Found::Unfit => deserialize_any deserialize_identifier);
    ends!(|_| Found::Nothing => deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_f32 deserialize_f64 deserialize_char deserialize_str
        deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit deserialize_ignored_any);

    parts! {
        deserialize_option() => visit_some(&[], 1);
        deserialize_newtype_struct(_: Name) => visit_newtype_struct(&[], 1);
        deserialize_seq() => visit_seq(&[], 1);
        deserialize_tuple(count: usize) => visit_seq(&[], count);
        deserialize_tuple_struct(_: Name, count: usize) => visit_seq(&[], count);
        deserialize_map() => visit_map(&[], 2);
        deserialize_struct(_: Name, fields: &'static [Name]) => visit_map(fields, fields.len());
        deserialize_enum(_: Name, variants: &'static [Name]) => visit_enum(variants, variants.len());
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: Name, _: V) -> Result<V::Value, Found> {
        Err(Found::Nothing)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> SeqAccess<'de> for Walk<'_> {
    type Error = Found;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Found> {
        self.next_value_seed(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Walk<'_> {
    type Error = Found;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Found> {
        if self.fields.is_empty() { self.next_value_seed(seed) } else { self.name_of_part(seed) }.map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Found> {
        let Some(left) = self.part.checked_sub(1) else {
            // The user does not know serde's own types.
            return self.enter(seed).map_err(|found| match found {
                Found::Unfit(name) if name.contains("::__") || name.contains("private") => {
                    Found::Unfit(self.name)
                }
                found => found,
            });
        };
        self.part = left;
        let name = type_name::<T::Value>();
        let sample = SAMPLES.get(self.samples.get(name).copied().unwrap_or(0)).ok_or(Found::Nothing)?;
        seed.deserialize(Input::new(sample, 1 << 20).decoder(16)).map_err(|_| Found::WrongSample(name))
    }
}

impl<'de> EnumAccess<'de> for Walk<'_> {
    type Error = Found;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(mut self, seed: T) -> Result<(T::Value, Self), Found> {
        Ok((self.name_of_part(seed)?, self))
    }
}

impl<'de> VariantAccess<'de> for Walk<'_> {
    type Error = Found;

    fn unit_variant(self) -> Result<(), Found> {
        Err(Found::Nothing)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Found> {
        self.enter(seed)
    }

    parts! {
        tuple_variant(count: usize) => visit_seq(&[], count);
        struct_variant(fields: &'static [Name]) => visit_map(fields, fields.len());
    }
}
