//! Finds the parts of a type that no longer read what an earlier build has stored.
//!
//! bincode writes the fields of a struct, a tuple or a newtype one after the other, and nothing around them. So two types are compared
//! as rows of values, however these are grouped. Where a layout does not know a value's kind, nothing is concluded.

use std::collections::BTreeSet;

use super::layout::{Layout, Part, kind};

/// Ends the comparison of a row, because a recursive type may be endless.
const STEPS_MAX: usize = 100_000;

/// Ends the count of wrappers, because a recursive type may wrap nothing but itself.
const WRAPPERS_MAX: usize = 16;

/// How bincode stores a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Unknown,
    /// Its parts, one after the other.
    Row,
    /// The position of a variant, and then that variant. `bool` and `Option` are stored like this, too.
    Choice,
    /// A count, and so many times its parts.
    List,
    /// An integer of variable length, with at most so many bits.
    Unsigned(u8),
    Signed(u8),
    /// A list of bytes that are UTF-8.
    Text,
    /// A value that only its own type reads.
    Exactly(&'static str),
}

impl Form {
    fn of(kind: &str) -> Form {
        match kind.strip_prefix(kind::OF_METHOD).unwrap_or(kind) {
            kind::UNIT | kind::FIELDS => Form::Row,
            kind::ENUM | kind::OPTION | "bool" => Form::Choice,
            kind::LIST | kind::MAP | "bytes" | "byte_buf" => Form::List,
            "u16" => Form::Unsigned(16),
            "u32" => Form::Unsigned(32),
            "u64" => Form::Unsigned(64),
            "u128" => Form::Unsigned(128),
            "i16" => Form::Signed(16),
            "i32" => Form::Signed(32),
            "i64" => Form::Signed(64),
            "i128" => Form::Signed(128),
            "str" | "string" => Form::Text,
            other => ["u8", "i8", "f32", "f64", "char"]
                .into_iter()
                .find(|it| *it == other)
                .map_or(Form::Unknown, Form::Exactly),
        }
    }

    /// Whether this form reads each value of the form `stored`, as the same value.
    fn reads(self, stored: Form) -> bool {
        match (stored, self) {
            (Form::Unsigned(old), Form::Unsigned(new)) | (Form::Signed(old), Form::Signed(new)) => old <= new,
            (Form::Text, Form::List) => true,
            (old, new) => old == new,
        }
    }
}

/// A part of a layout.
#[derive(Clone, Copy)]
struct Value<'a> {
    layout: &'a Layout,
    kind: &'a str,
    inner: Option<u32>,
    /// The last name on the way to it.
    name: &'a str,
}

impl<'a> Value<'a> {
    fn whole(layout: &'a Layout) -> Self {
        let (kind, inner) = layout.whole();
        Value { layout, kind, inner, name: "" }
    }

    fn listed(&self) -> &'a [Part] {
        self.inner.and_then(|place| self.layout.types.get(place as usize)).map_or(&[], Vec::as_slice)
    }

    fn parts(&self) -> Vec<Value<'a>> {
        let value = |part: &'a Part| Value {
            layout: self.layout,
            kind: &part.leaf,
            inner: part.inner,
            name: part.names.first().map_or(self.name, String::as_str),
        };
        self.listed().iter().map(value).collect()
    }

    /// What follows each position of a [`Form::Choice`].
    fn variants(&self) -> Vec<Value<'a>> {
        let nothing = Value { kind: kind::UNIT, inner: None, ..*self };
        match self.kind {
            kind::ENUM => self.parts(),
            kind::OPTION => std::iter::once(nothing).chain(self.parts()).collect(),
            _ => vec![nothing; 2],
        }
    }

    /// What a [`Form::List`] or a [`Form::Text`] repeats.
    fn element(&self) -> Vec<Value<'a>> {
        if self.inner.is_some() { self.parts() } else { vec![Value { kind: "u8", ..*self }] }
    }

    fn form(&self) -> Form {
        Form::of(self.kind)
    }

    /// The number of lists, options and newtypes that begin here, one within the other.
    fn wrappers(&self) -> usize {
        let within = |outer: &Value<'a>| match outer.listed() {
            [only] if only.names.is_empty() => outer.parts().pop(),
            _ => None,
        };
        std::iter::successors(within(self), within).take(WRAPPERS_MAX).count()
    }

    /// Release 0.2.4 has stored no kind for a value with parts. If `successor` looks the same from outside, it has kept that kind.
    fn with_kind_of(self, successor: &Value<'a>) -> Self {
        let outline = |value: &Value<'_>| match value.listed() {
            [first, ..] if !first.names.is_empty() => None,
            parts => Some((parts.len(), value.wrappers())),
        };
        let is_alike =
            self.inner.is_some() && successor.inner.is_some() && outline(&self) == outline(successor);
        if self.kind.is_empty() && is_alike { Value { kind: successor.kind, ..self } } else { self }
    }

    fn label(&self) -> String {
        if self.name.is_empty() { "the value".to_owned() } else { format!("`{}`", self.name) }
    }

    fn type_name(&self) -> &'a str {
        self.kind.trim_start_matches(kind::OF_METHOD)
    }
}

/// The stored values and the present ones that must read the same bytes.
struct Rows<'a> {
    old: Vec<Value<'a>>,
    new: Vec<Value<'a>>,
}

#[derive(Default)]
struct Comparison<'a> {
    open: Vec<Rows<'a>>,
    /// The pairs of choices and lists whose parts are compared already, or are in `open`.
    seen: BTreeSet<[(&'a str, Option<u32>); 2]>,
}

/// Describes each part of `layout` that would misread the values that were stored with `stored`, or fail to read some.
pub(super) fn retyped_parts(stored: &Layout, layout: &Layout) -> Vec<String> {
    let whole = Rows { old: vec![Value::whole(stored)], new: vec![Value::whole(layout)] };
    let mut comparison = Comparison { open: vec![whole], ..Comparison::default() };
    let mut findings = BTreeSet::new();
    while let Some(rows) = comparison.open.pop() {
        findings.extend(comparison.first_difference(rows));
    }
    findings.into_iter().collect()
}

impl<'a> Comparison<'a> {
    fn first_difference(&mut self, Rows { mut old, mut new }: Rows<'a>) -> Option<String> {
        // Both rows become stacks, with the next value on top.
        old.reverse();
        new.reverse();
        let unpack = |row: &mut Vec<Value<'a>>| {
            let parts = row.pop().map(|value| value.parts()).unwrap_or_default();
            row.extend(parts.into_iter().rev());
        };
        for _ in 0..STEPS_MAX {
            if let (Some(before), Some(now)) = (old.last_mut(), new.last()) {
                *before = before.with_kind_of(now);
            }
            match (old.last().map(Value::form), new.last().map(Value::form)) {
                // An unknown value may stand for any number of others. So go on only if the rest of both rows lines up.
                (Some(Form::Unknown), _) | (_, Some(Form::Unknown)) => {
                    if old.len() != new.len() {
                        return None;
                    }
                    old.pop();
                    new.pop();
                }
                (Some(Form::Row), Some(Form::Row)) => {
                    unpack(&mut old);
                    unpack(&mut new);
                }
                (Some(Form::Row), _) => unpack(&mut old),
                (_, Some(Form::Row)) => unpack(&mut new),
                _ => match (old.pop(), new.pop()) {
                    (Some(before), Some(now)) if now.form().reads(before.form()) => {
                        self.look_into(&before, &now)
                    }
                    (Some(before), Some(now)) => {
                        return Some(format!(
                            "{} has changed from {} to {}",
                            now.label(),
                            before.type_name(),
                            now.type_name()
                        ));
                    }
                    (Some(before), None) => return Some(format!("{} has lost stored data", before.label())),
                    (None, Some(now)) => return Some(format!("{} reads more than was stored", now.label())),
                    (None, None) => return None,
                },
            }
        }
        None
    }

    /// Notes the rows within two values of the same form. Variants may come and go at the end.
    fn look_into(&mut self, before: &Value<'a>, now: &Value<'a>) {
        if !self.seen.insert([before, now].map(|value| (value.kind, value.inner))) {
            return;
        }
        match now.form() {
            Form::List => self.open.push(Rows { old: before.element(), new: now.element() }),
            Form::Choice => {
                let pairs = before.variants().into_iter().zip(now.variants());
                self.open.extend(pairs.map(|(old, new)| Rows { old: vec![old], new: vec![new] }));
            }
            _ => {}
        }
    }
}

#[cfg(all(test, not(madsim)))]
#[allow(dead_code, reason = "the types are only described")]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use serde::Deserialize;

    use super::*;
    use crate::format::codec::probe::layout;

    #[derive(Deserialize)]
    struct Wrapped<T>(T);

    #[derive(Deserialize)]
    struct Pay<T> {
        to: Option<String>,
        amount: T,
    }

    #[derive(Deserialize)]
    struct PayWithNote {
        to: Option<String>,
        amount: u32,
        note: String,
    }

    #[derive(Deserialize)]
    enum Command<T> {
        Clear,
        Set(T),
        Many(Vec<Command<T>>),
    }

    #[derive(Deserialize)]
    enum Switch {
        Off,
        On,
    }

    /// What release 0.2.4 has stored for the same type.
    fn as_in_0_2_4(layout: &Layout) -> Layout {
        let mut types = layout.types.clone();
        types.pop();
        types.iter_mut().flatten().for_each(|part| part.leaf = part.leaf_in_0_2_4().to_owned());
        Layout { types, ..Layout::default() }
    }

    macro_rules! changes {
        ($($old:ty => $new:ty, $expected:expr;)*) => {
            [$((layout::<$old>(), layout::<$new>(), $expected, stringify!($old => $new))),*]
        };
    }

    #[test]
    fn each_type_that_misreads_stored_bytes_is_named() {
        let cases = changes! {
            u64 => i64, "the value has changed from u64 to i64";
            u8 => u16, "the value has changed from u8 to u16";
            u64 => u32, "the value has changed from u64 to u32";
            f32 => f64, "the value has changed from f32 to f64";
            u128 => i128, "the value has changed from u128 to i128";
            Vec<u8> => String, "the value has changed from list to string";
            () => u32, "the value reads more than was stored";
            (u32, String) => (String, u32), "the value has changed from u32 to string";
            [u8; 4] => [u8; 8], "the value reads more than was stored";
            Pay<u32> => Pay<Option<u32>>, "`amount` has changed from u32 to option";
            Pay<Vec<u32>> => Pay<Option<u32>>, "`amount` has changed from list to option";
            Pay<Wrapped<u32>> => Pay<Vec<u32>>, "`amount` has changed from u32 to list";
            PayWithNote => Pay<u32>, "`note` has lost stored data";
            Command<()> => Command<u32>, "`Set` reads more than was stored";
            BTreeMap<u32, bool> => BTreeMap<i32, bool>, "the value has changed from u32 to i32";
        };
        for (old, new, expected, case) in cases {
            assert_eq!(retyped_parts(&old, &new), [expected], "{case}");
        }
    }

    #[test]
    fn the_layouts_of_0_2_4_show_changed_values_and_fields() {
        let cases = changes! {
            Pay<u64> => Pay<i64>, "`amount` has changed from u64 to i64";
            Command<Pay<Vec<u64>>> => Command<Pay<Vec<f64>>>, "`amount` has changed from u64 to f64";
            Pay<u32> => PayWithNote, "`note` reads more than was stored";
        };
        for (old, new, expected, case) in cases {
            assert_eq!(retyped_parts(&old, &new), [expected], "{case}");
            assert_eq!(retyped_parts(&as_in_0_2_4(&old), &new), [expected], "{case}");
        }
    }

    #[test]
    fn types_that_read_the_same_values_pass() {
        let cases = changes! {
            u16 => u128, ();
            Pay<i32> => Pay<i64>, ();
            Pay<u32> => Pay<Wrapped<u32>>, ();
            Pay<Wrapped<u32>> => Pay<Box<u32>>, ();
            Pay<Vec<u32>> => Pay<Wrapped<Vec<u32>>>, ();
            Pay<Vec<u8>> => Pay<bytes::Bytes>, ();
            Vec<u8> => Vec<Wrapped<u8>>, ();
            Pay<String> => Pay<Vec<u8>>, ();
            Pay<(u32, String)> => PayWithNote, ();
            Pay<u32> => (Option<String>, u32), ();
            Vec<u32> => HashSet<u32>, ();
            Vec<(u32, String)> => BTreeMap<u32, String>, ();
            Command<bool> => Command<Switch>, ();
            Option<u32> => Command<u32>, ();
            Command<Pay<u128>> => Command<Pay<u128>>, ();
        };
        for (old, new, (), case) in cases {
            for stored in [as_in_0_2_4(&old), old, Layout::default()] {
                assert_eq!(retyped_parts(&stored, &new), [""; 0], "{case}");
            }
            assert_eq!(retyped_parts(&new, &Layout::default()), [""; 0], "{case}");
        }
    }
}
