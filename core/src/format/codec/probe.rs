//! Explores a type without a value of it: for its [`Layout`], and for a part that bincode cannot read.
//!
//! Each walk lets the type decode itself along one path of fields and variants, and ends with an error that says what is there. A path
//! that passes the key of a map or an element of a tuple needs a value for it. If no sample fits, the search misses what follows.

use std::any::type_name;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::decoder::Input;
use super::layout::{Layout, Part, WHOLE, kind};

type Name = &'static str;

/// Bytes that bincode reads as the usual keys: anything empty, numbers that are not zero, a UUID, a time, a date, a word, an address
/// for mail and a URL.
const SAMPLES: [&[u8]; 8] = [
    &[0; 256],
    &[1; 256],
    &[16; 256],
    b"\x142000-01-01T00:00:00Z",
    b"\x0a2000-01-01",
    b"\x04word",
    b"\x0da@example.com",
    b"\x14https://example.com/",
];

const WALKS_MAX: usize = 100_000;
const PARTS_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
#[error("the walk has ended")]
enum Found {
    Nothing,
    /// The kind of a type, its visitor, the names of its parts if they have some, and their number.
    Parts(Name, Name, &'static [Name], usize),
    /// The sample does not fit this type.
    WrongSample(Name),
    /// No sample fits this type, so the walk cannot pass it.
    NoSample(Name),
    /// A value without parts, and how it is read.
    Leaf(Name),
    Unfit(Name),
}

impl serde::de::Error for Found {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Found::Nothing
    }
}

/// The name of a type within `T` that needs a self-describing encoding.
pub(crate) fn unfit_part<T: DeserializeOwned>() -> Option<Name> {
    explore::<T>().unfit
}

/// The names and positions in `T`, as far as a walk reaches them.
pub(crate) fn layout<T: DeserializeOwned>() -> Layout {
    explore::<T>().into_layout()
}

/// serde lists the aliases of a part beside its name, as if they were parts.
fn join_aliases(listed: Vec<Listed>) -> Vec<Part> {
    let parts = listed.chunk_by(|a, b| a.name.is_some() && a.identity == b.identity);
    let part = |same: &[Listed]| Part {
        names: same.iter().filter_map(|listed| listed.name).map(str::to_owned).collect(),
        inner: same[0].inner,
        leaf: same[0].leaf.to_owned(),
    };
    parts.map(part).collect()
}

#[derive(Default)]
struct Survey {
    /// The parts of each type that has some.
    types: Vec<Vec<Listed>>,
    /// The kind of the explored type itself.
    kind: Name,
    unfit: Option<Name>,
    obstacles: BTreeSet<Name>,
}

impl Survey {
    fn into_layout(self) -> Layout {
        let inner = (!self.types.is_empty()).then_some(0);
        let whole = Part { names: vec![WHOLE.to_owned()], inner, leaf: self.kind.to_owned() };
        let types = self.types.into_iter().map(join_aliases).chain([vec![whole]]).collect();
        Layout { types, obstacles: self.obstacles, is_last: false }
    }
}

struct Listed {
    name: Option<Name>,
    identity: u64,
    inner: Option<u32>,
    leaf: Name,
}

fn explore<T: DeserializeOwned>() -> Survey {
    search(|walk| walk.enter(PhantomData::<T>).err())
}

fn search(run: fn(Walk<'_>) -> Option<Found>) -> Survey {
    let mut survey = Survey::default();
    let mut places = BTreeMap::new();
    let mut samples = BTreeMap::new();
    let identity = Cell::new(0);
    // Each path comes with the place of the type to which its last part belongs.
    let mut paths: Vec<(Vec<usize>, usize)> = vec![(Vec::new(), 0)];
    for _ in 0..WALKS_MAX {
        let Some((path, outer)) = paths.pop() else { break };
        let mut inner = None;
        let mut leaf = "";
        match run(Walk {
            path: &path,
            samples: &samples,
            identity: &identity,
            name: "",
            part: 0,
            fields: &[],
        }) {
            Some(Found::Unfit(name)) => survey.unfit = survey.unfit.or(Some(name)),
            Some(Found::Parts(kind, visitor, fields, count)) => {
                leaf = kind;
                // The variants of an enum have visitors with the same name.
                let place = places.entry((visitor, fields, path.last().copied())).or_insert_with(|| {
                    let parts = 0..count.min(PARTS_MAX);
                    let place = survey.types.len();
                    paths.extend(parts.clone().rev().map(|part| ([&path[..], &[part]].concat(), place)));
                    let listed =
                        |part| Listed { name: fields.get(part).copied(), identity: 0, inner: None, leaf: "" };
                    survey.types.push(parts.map(listed).collect());
                    place as u32
                });
                inner = Some(*place);
            }
            Some(Found::WrongSample(name)) => {
                *samples.entry(name).or_insert(0) += 1;
                paths.push((path, outer));
                continue;
            }
            Some(Found::NoSample(name)) => {
                samples.insert(name, SAMPLES.len());
                survey.obstacles.insert(name);
            }
            Some(Found::Leaf(kind)) => leaf = kind,
            Some(Found::Nothing) | None => {}
        }
        if let Some(&part) = path.last() {
            let listed = &mut survey.types[outer][part];
            *listed = Listed { identity: identity.get(), inner, leaf, ..*listed };
        } else {
            survey.kind = leaf;
        }
    }
    survey
}

#[derive(Clone, Copy)]
struct Walk<'a> {
    /// The part to choose at each further level.
    path: &'a [usize],
    /// The sample to try for each type.
    samples: &'a BTreeMap<Name, usize>,
    /// Gets the identity of the last named part on the path. A name and its aliases have the same one.
    identity: &'a Cell<u64>,
    /// The type at this level, the chosen part, and the names of its parts.
    name: Name,
    part: usize,
    fields: &'static [Name],
}

impl Walk<'_> {
    fn choose(self, kind: Name, visitor: Name, fields: &'static [Name], count: usize) -> Result<Self, Found> {
        let (&part, path) = self.path.split_first().ok_or(Found::Parts(kind, visitor, fields, count))?;
        Ok(Walk { path, part, fields, ..self })
    }

    /// Never returns a value, so a type that ignores errors cannot make a list endless.
    fn enter<'de, T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Found> {
        seed.deserialize(Walk { name: type_name::<T::Value>(), ..self }).and(Err(Found::Nothing))
    }

    fn name_of_part<'de, T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Found> {
        let name = seed.deserialize(self.fields[std::mem::take(&mut self.part)].into_deserializer())?;
        // serde's derived code reads a name as a variant of a private enum.
        self.identity
            .set(BuildHasherDefault::<DefaultHasher>::default().hash_one(std::mem::discriminant(&name)));
        Ok(name)
    }
}

macro_rules! ends {
    ($found:expr => $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Found> {
            Err($found(self.name, stringify!($method)))
        }
    )*};
}

macro_rules! parts {
    ($($method:ident($($argument:tt: $type:ty),*) => $visit:ident($kind:expr, $fields:expr, $count:expr);)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Found> {
            visitor.$visit(self.choose($kind, type_name::<V>(), $fields, $count)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Walk<'_> {
    type Error = Found;

    ends!(|name, _| Found::Unfit(name) => deserialize_any deserialize_identifier);
    ends!(|_, method| Found::Leaf(method) => deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_f32 deserialize_f64 deserialize_char deserialize_str
        deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit deserialize_ignored_any);
    ends!(|_, _| Found::Leaf("i128") => deserialize_i128);
    ends!(|_, _| Found::Leaf("u128") => deserialize_u128);

    parts! {
        deserialize_option() => visit_some(kind::OPTION, &[], 1);
        deserialize_newtype_struct(_: Name) => visit_newtype_struct(kind::FIELDS, &[], 1);
        deserialize_seq() => visit_seq(kind::LIST, &[], 1);
        deserialize_tuple(count: usize) => visit_seq(kind::FIELDS, &[], count);
        deserialize_tuple_struct(_: Name, count: usize) => visit_seq(kind::FIELDS, &[], count);
        deserialize_map() => visit_map(kind::MAP, &[], 2);
        deserialize_struct(_: Name, fields: &'static [Name]) => visit_map(kind::FIELDS, fields, fields.len());
        deserialize_enum(_: Name, variants: &'static [Name]) => visit_enum(kind::ENUM, variants, variants.len());
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: Name, _: V) -> Result<V::Value, Found> {
        Err(Found::Leaf(kind::UNIT))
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
        let sample =
            SAMPLES.get(self.samples.get(name).copied().unwrap_or(0)).ok_or(Found::NoSample(name))?;
        let decoded =
            catch_unwind(AssertUnwindSafe(|| seed.deserialize(Input::new(sample, 1 << 20).decoder(16))));
        decoded.map_err(|_| Found::NoSample(name))?.map_err(|_| Found::WrongSample(name))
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
        Err(Found::Leaf(kind::UNIT))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Found> {
        self.enter(seed)
    }

    parts! {
        tuple_variant(count: usize) => visit_seq(kind::FIELDS, &[], count);
        struct_variant(fields: &'static [Name]) => visit_map(kind::FIELDS, fields, fields.len());
    }
}
