//! Says which parts of a record get a column, and takes a record apart in the same way.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;

use crate::kind::Kind;
use crate::names::{self, EXACT, EXTRA, KEY, VALUE, VARIANT};
use crate::schema::{Schema, document_of};
use crate::value::Value;

/// Values with the names of their columns. Those for `_exact` are maps, whose entries it collects.
pub(crate) type Parts = Vec<(String, Value)>;

/// The columns that this build's types ask for.
#[derive(Debug)]
pub struct Layout {
    pub(crate) columns: Vec<(String, Kind)>,
    key: Option<KeyShape>,
    value: Shape,
    /// Whether the records are JSON that anybody may have written. A valid one can have a value that its column cannot hold,
    /// such as a UUID in capitals, and no new build would correct that.
    pub(crate) is_json: bool,
}

#[derive(Debug, PartialEq)]
enum KeyShape {
    Whole,
    Parts,
}

#[derive(Debug)]
enum Shape {
    Whole,
    Tuple,
    Struct(Fields),
    /// The variants with content. Content without fields has one column, with the variant's name.
    Enum(BTreeMap<String, Option<Fields>>),
}

#[derive(Debug, Default)]
struct Fields {
    known: BTreeSet<String>,
    /// The variants of flattened enums. Each is like an `Option` that is `Some` if the record has the field.
    variants: BTreeSet<String>,
    /// The fields without content, such as `Option<()>` or a unit variant. Their column is true for `Some`.
    markers: BTreeSet<String>,
    /// Whether the other fields are the entries of a flattened map.
    is_open: bool,
}

impl Layout {
    /// One row for each item.
    pub fn of_records<T: JsonSchema>() -> Layout {
        Layout::new(None, Schema::root(&document_of::<T>()))
    }

    /// One row for each key.
    pub fn of_table<K: JsonSchema, V: JsonSchema>() -> Layout {
        Layout::new(Some(Schema::root(&document_of::<K>())), Schema::root(&document_of::<V>()))
    }

    /// For JSON values with a text as their key, and with a schema that a person has written. Each property of an object gets a column,
    /// and its other fields go into `_extra`. Any other value goes into `_value`.
    pub fn of_json(schema: Option<&serde_json::Value>, has_row_for_each_key: bool) -> Layout {
        let key = has_row_for_each_key.then_some(KeyShape::Whole);
        let columns = vec![(KEY.to_owned(), Kind::Text)];
        let mut layout = Layout { columns, key, value: Shape::Whole, is_json: true };
        let mut fields = Fields { is_open: true, ..Fields::default() };
        let branches = schema.map(|schema| Schema::root(schema).branches()).unwrap_or_default();
        for (field, property) in branches.iter().flat_map(|branch| branch.properties()) {
            fields.known.insert(field.to_owned());
            layout.add(names::of_field(field.to_owned()), Some(property.kind_of_json()));
        }
        if fields.known.is_empty() || !branches.iter().all(|branch| branch.is_object()) {
            layout.add(VALUE.to_owned(), Some(Kind::Json));
        }
        if !fields.known.is_empty() {
            layout.add(EXTRA.to_owned(), Some(Kind::Json));
            layout.value = Shape::Struct(fields);
        }
        layout
    }

    fn new(key: Option<Schema<'_>>, value: Schema<'_>) -> Layout {
        let mut layout = Layout { columns: Vec::new(), key: None, value: Shape::Whole, is_json: false };
        layout.key = key.map(|key| layout.add_key(key));
        layout.value = layout.add_value(value);
        layout
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// The properties of a JSON Schema that a person has written.
    pub(crate) fn properties(&self) -> impl Iterator<Item = &str> {
        let fields = if let Shape::Struct(fields) = &self.value { Some(fields) } else { None };
        fields.filter(|_| self.is_json).into_iter().flat_map(|fields| &fields.known).map(String::as_str)
    }

    pub(crate) fn kind_of(&self, column: &str) -> Option<Kind> {
        self.columns.iter().find(|(name, _)| name == column).map(|(_, kind)| *kind)
    }

    /// Variants share the column of a field that they have in common.
    fn add(&mut self, column: String, kind: Option<Kind>) {
        let Some(kind) = kind else { return };
        match self.columns.iter_mut().find(|(name, _)| *name == column) {
            Some((_, shared)) => *shared = shared.or(kind),
            None => self.columns.push((column, kind)),
        }
    }

    /// Returns whether the schema is that of a tuple.
    fn add_parts(&mut self, whole: &str, schema: Schema<'_>) -> bool {
        let parts = schema.parts();
        for (number, part) in parts.iter().enumerate() {
            self.add(names::of_part(whole, number), part.kind());
        }
        !parts.is_empty()
    }

    fn add_key(&mut self, key: Schema<'_>) -> KeyShape {
        if let [only] = key.branches()[..]
            && key.has_fields()
            && !key.is_enum()
            && !only.is_open()
        {
            for (field, schema) in only.properties() {
                self.add(names::of_part(KEY, field), schema.kind());
            }
        } else if !self.add_parts(KEY, key) {
            self.add(KEY.to_owned(), key.kind());
            return KeyShape::Whole;
        }
        KeyShape::Parts
    }

    fn add_value(&mut self, value: Schema<'_>) -> Shape {
        if value.is_enum() {
            self.add(VARIANT.to_owned(), Some(Kind::Text));
            let variants = value.branches().into_iter().flat_map(Schema::properties);
            Shape::Enum(
                variants.map(|(name, content)| (name.to_owned(), self.add_variant(name, content))).collect(),
            )
        } else if value.has_fields() {
            Shape::Struct(self.add_fields(value))
        } else if self.add_parts(VALUE, value) {
            Shape::Tuple
        } else {
            self.add(VALUE.to_owned(), value.kind());
            Shape::Whole
        }
    }

    fn add_variant(&mut self, name: &str, content: Schema<'_>) -> Option<Fields> {
        if content.has_fields() && !content.is_enum() {
            return Some(self.add_fields(content));
        }
        self.add(names::of_field(name.to_owned()), content.kind());
        None
    }

    fn add_fields(&mut self, schema: Schema<'_>) -> Fields {
        let mut fields = Fields::default();
        let mut with_values = BTreeSet::new();
        for branch in schema.branches() {
            let properties = branch.properties().map(|(field, schema)| (field, schema.kind()));
            for (field, kind) in properties.chain(branch.unit_variants().map(|variant| (variant, None))) {
                fields.known.insert(field.to_owned());
                with_values.extend(kind.map(|_| field.to_owned()));
                self.add(names::of_field(field.to_owned()), kind);
            }
            fields
                .variants
                .extend(branch.unit_variants().chain(branch.variant_with_content()).map(str::to_owned));
            fields.is_open |= branch.is_open();
        }
        fields.markers = &fields.known - &with_values;
        for marker in &fields.markers {
            self.add(names::of_field(marker.clone()), Some(Kind::Bool));
        }
        self.add(EXTRA.to_owned(), (fields.is_open || !fields.variants.is_empty()).then_some(Kind::Json));
        fields
    }

    pub(crate) fn split_key(&self, key: Value, parts: &mut Parts) {
        let has_parts = self.key == Some(KeyShape::Parts);
        match key {
            Value::List(values) if has_parts => split_tuple(KEY, values, parts),
            Value::Map(fields) if has_parts => {
                parts.extend(fields.into_iter().map(|(field, value)| (names::of_part(KEY, field), value)));
            }
            whole => parts.push((KEY.to_owned(), whole)),
        }
    }

    /// Every part of the value ends up in `parts`, whether or not the value agrees with the schema.
    pub(crate) fn split_value(&self, value: Value, has_column: impl Fn(&str) -> bool, parts: &mut Parts) {
        match (&self.value, value) {
            (Shape::Tuple, Value::List(values)) => split_tuple(VALUE, values, parts),
            (Shape::Struct(fields), Value::Map(entries)) => fields.split(entries, parts),
            (Shape::Enum(_), name @ Value::Text(_)) => parts.push((VARIANT.to_owned(), name)),
            (Shape::Enum(variants), Value::Map(mut entries)) if entries.len() == 1 => {
                let (name, content) = entries.remove(0);
                let column = names::of_field(name.clone());
                match (variants.get(&name), content) {
                    (Some(Some(fields)), Value::Map(entries)) => fields.split(entries, parts),
                    // The variant is from another build, which gives it a column only if it has no fields.
                    (None, Value::Map(entries)) if !has_column(&column) => {
                        Fields::default().split(entries, parts)
                    }
                    (_, whole) => parts.push((column, whole)),
                }
                parts.push((VARIANT.to_owned(), Value::Text(name)));
            }
            (_, whole) => parts.push((VALUE.to_owned(), whole)),
        }
    }
}

fn split_tuple(whole: &str, values: Vec<Value>, parts: &mut Parts) {
    parts
        .extend(values.into_iter().enumerate().map(|(number, value)| (names::of_part(whole, number), value)));
}

impl Fields {
    fn split(&self, entries: Vec<(String, Value)>, parts: &mut Parts) {
        let mut extra = Vec::new();
        for (field, value) in entries {
            let value = if self.variants.contains(&field) { value.some() } else { value };
            // An unknown field that is null may be a newer build's unit variant, even if this build has no flattened enum.
            let is_unknown = !self.known.contains(&field);
            let may_be_variant = is_unknown && value == Value::Null;
            if (is_unknown && self.is_open) || (may_be_variant && !self.variants.is_empty()) {
                extra.push((field, value));
            } else if may_be_variant {
                parts.push((EXACT.to_owned(), Value::Map(vec![(names::of_field(field), value)])));
            } else if self.markers.contains(&field) && value == Value::Null.some() {
                parts.push((names::of_field(field), Value::Bool(true)));
            } else {
                parts.push((names::of_field(field), value));
            }
        }
        if !extra.is_empty() {
            parts.push((EXTRA.to_owned(), Value::Map(extra)));
        }
    }
}
