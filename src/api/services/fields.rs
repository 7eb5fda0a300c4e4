//! Recovers the fields of a message from its `Debug` text, because prost offers no other way to list them.
//!
//! Reports then treat the message like any serde value: they name the field that differs, and ignore the order of a map.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use lovebird_core::service::text::parse;
use serde::ser::{Serialize, SerializeStruct, Serializer};

/// A `Debug` that is written by hand may show data that looks like names. So their memory needs a limit.
const NAMES_MAX: usize = 1 << 16;
const NAME_BYTES_MAX: usize = 256;

/// A message, or a part of one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// A boolean, `None`, the value of an enum, or a message without fields.
    Name(&'static str),
    Unit,
    Integer(i128),
    /// The bits of an `f64`.
    Float(u64),
    Text(String),
    Bytes(Bytes),
    List(Vec<Value>),
    /// The entries are sorted.
    Map(Vec<(Value, Value)>),
    /// `Some`, or the case of a `oneof`.
    Case(&'static str, Box<Value>),
    Message(Vec<(&'static str, Value)>),
}

impl Value {
    /// A text that does not have the form of prost's stays a text.
    pub(super) fn of(message: &dyn Debug) -> Value {
        let text = format!("{message:?}");
        let mut parser = Parser { rest: &text };
        let value = parser.value().filter(|_| parser.rest.is_empty());
        value.unwrap_or(Value::Text(text))
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn value(&mut self) -> Option<Value> {
        if self.rest.starts_with('"') {
            parse(self.literal()?).ok().map(Value::Text)
        } else if self.rest.starts_with("b\"") {
            parse(self.literal()?).ok().map(Value::Bytes)
        } else if self.skip("()") {
            Some(Value::Unit)
        } else if self.skip("[") {
            self.items("]", Self::value).map(Value::List)
        } else if self.skip("{") {
            let mut entries = self.items("}", |parser| Some((parser.value()?, parser.after_colon()?)))?;
            entries.sort();
            Some(Value::Map(entries))
        } else {
            self.value_with_word()
        }
    }

    fn value_with_word(&mut self) -> Option<Value> {
        let word = self.word();
        if self.skip(" { ") {
            self.items(" }", |parser| Some((intern(parser.word())?, parser.after_colon()?)))
                .map(Value::Message)
        } else if self.skip("(") {
            let case = Value::Case(intern(word)?, Box::new(self.value()?));
            self.skip(")").then_some(case)
        } else if word.starts_with(char::is_alphabetic) && !["inf", "NaN"].contains(&word) {
            intern(word).map(Value::Name)
        } else if let Ok(integer) = word.parse() {
            Some(Value::Integer(integer))
        } else {
            word.parse().ok().map(f64::to_bits).map(Value::Float)
        }
    }

    fn after_colon(&mut self) -> Option<Value> {
        if self.skip(": ") { self.value() } else { None }
    }

    fn items<T>(&mut self, end: &str, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.skip(end) {
            if !items.is_empty() && !self.skip(", ") {
                return None;
            }
            items.push(item(self)?);
        }
        Some(items)
    }

    /// Takes a name or a number.
    fn word(&mut self) -> &'a str {
        self.skip("r#");
        let end = self.rest.find(|letter: char| !letter.is_ascii_alphanumeric() && !"_-+.".contains(letter));
        self.take(end.unwrap_or(self.rest.len()))
    }

    /// Takes a string or a byte string, with its quotes.
    fn literal(&mut self) -> Option<&'a str> {
        let mut end = self.rest.find('"')? + 1;
        loop {
            match self.rest.as_bytes().get(end)? {
                b'"' => return Some(self.take(end + 1)),
                b'\\' => end += 2,
                _ => end += 1,
            }
        }
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    /// Returns whether the text went on with `prefix`.
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }
}

/// Serde takes only static names. So each name is kept once, for the life of the process.
fn intern(name: &str) -> Option<&'static str> {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if !names.contains(name) && names.len() < NAMES_MAX && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        names.insert(name.to_owned().leak());
    }
    names.get(name).copied()
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Reports show neither the name of a type nor the number of a variant.
        const TYPE: &str = "Proto";
        match self {
            Value::Name(name @ ("true" | "false")) => serializer.serialize_bool(*name == "true"),
            Value::Name("None") => serializer.serialize_none(),
            Value::Name(name) => serializer.serialize_unit_variant(TYPE, 0, name),
            Value::Unit => serializer.serialize_unit(),
            Value::Integer(number) => serializer.serialize_i128(*number),
            Value::Float(bits) => serializer.serialize_f64(f64::from_bits(*bits)),
            Value::Text(text) => serializer.serialize_str(text),
            Value::Bytes(bytes) => serializer.serialize_bytes(bytes),
            Value::List(items) => serializer.collect_seq(items),
            Value::Map(entries) => serializer.collect_map(entries.iter().map(|(key, value)| (key, value))),
            Value::Case("Some", value) => serializer.serialize_some(value),
            Value::Case(name, value) => serializer.serialize_newtype_variant(TYPE, 0, name, value),
            Value::Message(fields) => {
                let mut message = serializer.serialize_struct(TYPE, fields.len())?;
                fields.iter().try_for_each(|(name, value)| message.serialize_field(name, value))?;
                message.end()
            }
        }
    }
}
