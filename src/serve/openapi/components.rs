//! Generates the schemas of the JSON that serde_json reads and writes, as the components of an OpenAPI document.

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::shared::reference;
use crate::schemas::spelling::respell;
use crate::serve::changes::is_change;

const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// The named schemas of one document.
///
/// A type may be written otherwise than it is read: an `Option` can be left out of an input, but an output has it. So
/// each direction has its own names, even while its schemas are equal. A new field then renames nothing.
pub(super) struct Components {
    inputs: Direction,
    outputs: Direction,
    /// The references to the changes of tables that a stream sends.
    changes: Vec<String>,
}

impl Default for Components {
    fn default() -> Self {
        let settings =
            SchemaSettings::draft2020_12().with(|it| it.definitions_path = REFERENCE_PREFIX.into());
        Components {
            inputs: Direction { generator: settings.clone().for_deserialize().into(), suffix: "" },
            outputs: Direction { generator: settings.for_serialize().into(), suffix: "-Output" },
            changes: Vec::new(),
        }
    }
}

impl Components {
    /// The schema of a `T` that the program reads.
    pub(super) fn input<T: JsonSchema + ?Sized>(&mut self) -> Value {
        let schema = self.inputs.generator.subschema_for::<T>();
        self.inputs.adapt(schema)
    }

    /// The schema of a `T` that the program writes.
    pub(super) fn output<T: JsonSchema + ?Sized>(&mut self) -> Value {
        let schema = self.outputs.generator.subschema_for::<T>();
        self.outputs.adapt(schema)
    }

    /// The schema of an event in a stream.
    pub(super) fn event<E: JsonSchema>(&mut self) -> Value {
        let schema = self.output::<E>();
        self.changes.extend(schema["$ref"].as_str().filter(|_| is_change::<E>()).map(str::to_owned));
        schema
    }

    /// Adds the schemas to which those results refer, and sorts the document.
    pub(super) fn finish(self, document: &mut Value) {
        let schemas = &mut document["components"]["schemas"];
        for mut direction in [self.inputs, self.outputs] {
            let definitions = direction.generator.take_definitions(false);
            let taken: Vec<String> = definitions.keys().map(|name| letters(name)).collect();
            for (name, schema) in definitions {
                let name = component_name(&name) + direction.suffix;
                let mut schema = direction.adapt(schema.try_into().expect("a definition is a schema"));
                extract_variants(&mut schema, &name, &taken, schemas);
                schemas[name] = schema;
            }
        }
        for name in self.changes.iter().filter_map(|it| it.strip_prefix(REFERENCE_PREFIX)) {
            let description = "Present, and true, only if the row exists although `value` is null. \
                               Otherwise, null means that the row was deleted.";
            schemas[name]["properties"]["exists"] = json!({ "type": "boolean", "description": description });
        }
        respell(document);
        document.sort_all_objects();
    }
}

struct Direction {
    generator: SchemaGenerator,
    suffix: &'static str,
}

impl Direction {
    fn adapt(&self, mut schema: Schema) -> Value {
        RecursiveTransform(|schema: &mut Schema| {
            self.rename_reference(schema);
            bound_integer(schema);
            if self.generator.contract().is_serialize() {
                allow_nan(schema);
            }
            // A default may come from a clock or be random, and a generated client would always send this one.
            // Generators ignore the extension, but `Schemas::check` sees it change.
            if let Some(default) = schema.remove("default") {
                schema.insert("x-default".into(), default);
            }
        })
        .transform(&mut schema);
        // Generators of clients know only a part of JSON Schema. These steps say the same within that part.
        RecursiveTransform(simplify_map).transform(&mut schema);
        RecursiveTransform(simplify_tagged_variant).transform(&mut schema);
        let mut replace_bools = ReplaceBoolSchemas::default();
        replace_bools.skip_additional_properties = true;
        replace_bools.transform(&mut schema);
        schema.to_value()
    }

    fn rename_reference(&self, schema: &mut Schema) {
        if let Some(Value::String(reference)) = schema.get_mut("$ref")
            && let Some(escaped) = reference.strip_prefix(REFERENCE_PREFIX)
        {
            // The name is escaped for a JSON pointer, and then for a URL.
            let name = escaped.replace("~1", "/").replace("~0", "~").replace('%', "_");
            *reference = [REFERENCE_PREFIX, &component_name(&name), self.suffix].concat();
        }
    }
}

/// Writes each byte that OpenAPI does not allow in a name as `_` with two hexadecimal digits.
pub(super) fn component_name(name: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"._-".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("_{byte:02X}"),
    };
    name.bytes().map(escape).collect()
}

/// schemars gives a range only to integers of up to 16 bits. A `Value` cannot hold the range of 128 bits.
fn bound_integer(schema: &mut Schema) {
    let (minimum, maximum): (i64, u64) = match schema.get("format").and_then(Value::as_str) {
        Some("int32") => (i32::MIN.into(), i32::MAX as u64),
        Some("uint32") => (0, u32::MAX.into()),
        Some("int64" | "int") => (i64::MIN, i64::MAX as u64),
        Some("uint64" | "uint") => (0, u64::MAX),
        _ => return,
    };
    schema.ensure_object().entry("minimum").or_insert(minimum.into());
    schema.ensure_object().entry("maximum").or_insert(maximum.into());
}

/// serde_json writes NaN and the infinities as `null`.
fn allow_nan(schema: &mut Schema) {
    if schema.get("format").is_some_and(|format| format == "float" || format == "double")
        && let Some(kind) = schema.get_mut("type").filter(|kind| *kind == "number")
    {
        *kind = json!(["number", "null"]);
    }
}

/// A map with integer keys has `patternProperties`. A client that ignores those would drop all entries.
fn simplify_map(schema: &mut Schema) {
    if schema.get("properties").is_none()
        && schema.get("additionalProperties") == Some(&Value::Bool(false))
        && let Some(Value::Object(patterns)) = schema.get("patternProperties")
        && patterns.len() == 1
        && let Some((pattern, values)) = patterns.clone().into_iter().next()
    {
        schema.remove("patternProperties");
        schema.insert("propertyNames".into(), json!({ "pattern": pattern }));
        schema.insert("additionalProperties".into(), values);
    }
}

/// A variant's tag may stand beside a `$ref`. A client that only follows the reference would not send it.
fn simplify_tagged_variant(schema: &mut Schema) {
    if schema.get("properties").is_some()
        && schema.get("allOf").is_none()
        && let Some(reference) = schema.remove("$ref")
    {
        let own = std::mem::take(schema);
        schema.insert("allOf".into(), json!([{ "$ref": reference }, own]));
    }
}

/// Makes a component of each variant that is an object, such as `Command.Pay`. The class of an inline variant would get
/// a number, which changes with the order of the variants. openapi-python-client also fails on objects within one.
fn extract_variants(schema: &mut Value, name: &str, taken: &[String], schemas: &mut Value) {
    let keyword = if schema.get("oneOf").is_some() { "oneOf" } else { "anyOf" };
    let Some(Value::Array(variants)) = schema.get_mut(keyword) else { return };
    for (number, variant) in variants.iter_mut().enumerate() {
        let Some(fields) = variant.pointer("/allOf/1").unwrap_or(variant)["properties"].as_object() else {
            continue;
        };
        let mut name = format!("{name}.{}", tag_of(fields).map_or(number.to_string(), component_name));
        while taken.contains(&letters(&name)) || schemas.get(&name).is_some() {
            name += "Variant";
        }
        schemas[&name] = std::mem::replace(variant, reference("schemas", &name));
    }
}

fn tag_of(fields: &Map<String, Value>) -> Option<&str> {
    let internal = fields.values().filter_map(|field| field["const"].as_str()).min();
    internal.or(fields.keys().next().filter(|_| fields.len() == 1).map(String::as_str))
}

/// What is left of a name in each style of naming classes.
fn letters(name: &str) -> String {
    name.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "")
}
