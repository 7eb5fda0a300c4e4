//! Turns a serde value into its outline.

use serde::de::value::Error;
use serde::ser::{self, Serialize};

use super::{Outline, sorted};

/// Serde does not tell a set from a list. So the names of these types do.
const UNORDERED_TYPES: [&str; 3] = ["HashSet", "DashSet", "BinaryHeap"];

type Outlined = Result<Outline, Error>;

pub(super) fn outline<T: Serialize + ?Sized>(value: &T) -> Outlined {
    value.serialize(Outliner(std::any::type_name::<T>()))
}

/// Has the name of the value's type.
struct Outliner(&'static str);

fn is_unordered(type_name: &str) -> bool {
    let outermost = type_name.split('<').next().unwrap_or_default();
    UNORDERED_TYPES.iter().any(|name| outermost.ends_with(name))
}

/// The parts of a value so far, and the name of its variant.
struct Parts<T>(&'static str, Vec<T>);

struct Sequence {
    items: Vec<Outline>,
    is_unordered: bool,
}

/// Passes a number on to the method for a wider type.
macro_rules! widen {
    ($wide:ident: $($method:ident($type:ty)),*) => {
        $(fn $method(self, value: $type) -> Outlined {
            self.$wide(value.into())
        })*
    };
}

impl ser::Serializer for Outliner {
    type Ok = Outline;
    type Error = Error;
    type SerializeSeq = Sequence;
    type SerializeTuple = Parts<Outline>;
    type SerializeTupleStruct = Parts<Outline>;
    type SerializeTupleVariant = Parts<Outline>;
    type SerializeMap = Parts<(Outline, Outline)>;
    type SerializeStruct = Parts<(&'static str, Outline)>;
    type SerializeStructVariant = Parts<(&'static str, Outline)>;

    widen!(serialize_i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64));
    widen!(serialize_u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64));
    widen!(serialize_f64: serialize_f32(f32));

    fn serialize_bool(self, value: bool) -> Outlined {
        Ok(Outline::Name(if value { "true" } else { "false" }))
    }

    fn serialize_i128(self, value: i128) -> Outlined {
        Ok(u128::try_from(value).map_or(Outline::Negative(value), Outline::Natural))
    }

    fn serialize_u128(self, value: u128) -> Outlined {
        Ok(Outline::Natural(value))
    }

    fn serialize_f64(self, value: f64) -> Outlined {
        Ok(Outline::Float(if value.is_nan() { f64::NAN } else { value }.to_bits()))
    }

    fn serialize_char(self, value: char) -> Outlined {
        Ok(Outline::Text(value.into()))
    }

    fn serialize_str(self, value: &str) -> Outlined {
        Ok(Outline::Text(value.into()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Outlined {
        Ok(Outline::Bytes(value.into()))
    }

    fn serialize_none(self) -> Outlined {
        Ok(Outline::Name("None"))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outlined {
        Ok(Outline::Tuple("Some", vec![outline(value)?]))
    }

    fn serialize_unit(self) -> Outlined {
        Ok(Outline::Name("()"))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Outlined {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Outlined {
        Ok(Outline::Name(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Outlined {
        outline(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Outlined {
        Ok(Outline::Tuple(variant, vec![outline(value)?]))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Sequence, Error> {
        Ok(Sequence { items: Vec::new(), is_unordered: is_unordered(self.0) })
    }

    /// The collections of std call this. It shows their type even behind a `Box` or an `Arc`.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Outlined {
        let is_unordered = is_unordered(self.0) || is_unordered(std::any::type_name::<I>());
        let mut sequence = Sequence { items: Vec::new(), is_unordered };
        for item in items {
            sequence.items.push(outline(&item)?);
        }
        ser::SerializeSeq::end(sequence)
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<Outline>, Error> {
        Ok(Parts("", Vec::new()))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Parts<Outline>, Error> {
        Ok(Parts("", Vec::new()))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<Outline>, Error> {
        Ok(Parts(variant, Vec::new()))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, Error> {
        Ok(Parts("", Vec::new()))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self::SerializeStruct, Error> {
        Ok(Parts("", Vec::new()))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Self::SerializeStruct, Error> {
        Ok(Parts(variant, Vec::new()))
    }
}

impl ser::SerializeSeq for Sequence {
    type Ok = Outline;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
        self.items.push(outline(item)?);
        Ok(())
    }

    fn end(self) -> Outlined {
        Ok(if self.is_unordered { Outline::Set(sorted(self.items)) } else { Outline::List(self.items) })
    }
}

impl ser::SerializeMap for Parts<(Outline, Outline)> {
    type Ok = Outline;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.1.push((outline(key)?, Outline::Name("()")));
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if let Some((_, last)) = self.1.last_mut() {
            *last = outline(value)?;
        }
        Ok(())
    }

    fn end(self) -> Outlined {
        Ok(Outline::Map(sorted(self.1)))
    }
}

macro_rules! tuples {
    ($($kind:ident::$method:ident),*) => {
        $(impl ser::$kind for Parts<Outline> {
            type Ok = Outline;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
                self.1.push(outline(item)?);
                Ok(())
            }

            fn end(self) -> Outlined {
                Ok(Outline::Tuple(self.0, self.1))
            }
        })*
    };
}

tuples!(
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);

macro_rules! structs {
    ($($kind:ident),*) => {
        $(impl ser::$kind for Parts<(&'static str, Outline)> {
            type Ok = Outline;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
                self.1.push((name, outline(value)?));
                Ok(())
            }

            fn end(self) -> Outlined {
                Ok(Outline::Struct(self.0, self.1))
            }
        })*
    };
}

structs!(SerializeStruct, SerializeStructVariant);
