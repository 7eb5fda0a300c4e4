//! Reads the JSON Schemas that schemars writes, and those that people write.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::Value as Json;

use crate::kind::Kind;

/// schemars gives a decimal this pattern, and no format.
const DECIMAL_PATTERN: &str = r"^-?\d+(\.\d+)?$";

pub(crate) fn document_of<T: JsonSchema>() -> Json {
    SchemaSettings::draft2020_12().for_serialize().into_generator().into_root_schema_for::<T>().to_value()
}

/// A schema within its document.
#[derive(Clone, Copy)]
pub(crate) struct Schema<'a> {
    document: &'a Json,
    json: &'a Json,
    /// Whether it is an entry of a `oneOf`.
    is_variant: bool,
}

impl<'a> Schema<'a> {
    pub(crate) fn root(document: &'a Json) -> Self {
        Schema { document, json: document, is_variant: false }
    }

    fn list(self, keyword: &str) -> impl Iterator<Item = Schema<'a>> {
        let is_variant = keyword == "oneOf";
        self.json[keyword].as_array().into_iter().flatten().map(move |json| Schema {
            json,
            is_variant,
            ..self
        })
    }

    fn referenced(self) -> Option<Schema<'a>> {
        let pointer = percent_encoding::percent_decode_str(self.json["$ref"].as_str()?.strip_prefix('#')?);
        Some(Schema { json: self.document.pointer(&pointer.decode_utf8_lossy())?, is_variant: false, ..self })
    }

    /// The schemas that describe this very value, behind all references, variants and flattened types. Null is left out.
    pub(crate) fn branches(self) -> Vec<Schema<'a>> {
        let mut branches = Vec::new();
        self.collect_branches(&mut Vec::new(), &mut branches);
        branches
    }

    fn collect_branches(self, seen: &mut Vec<&'a Json>, branches: &mut Vec<Schema<'a>>) {
        let is_null = self.json["type"] == "null" || self.json.get("const") == Some(&Json::Null);
        if is_null || seen.iter().any(|json| std::ptr::eq(*json, self.json)) {
            return;
        }
        seen.push(self.json);
        let listed = ["allOf", "oneOf", "anyOf"].into_iter().flat_map(|keyword| self.list(keyword));
        let inner: Vec<_> = listed.chain(self.referenced()).collect();
        if inner.is_empty() || self.json.get("type").or(self.json.get("properties")).is_some() {
            branches.push(self);
        }
        for schema in inner {
            schema.collect_branches(seen, branches);
        }
    }

    /// The only type other than null.
    fn type_name(self) -> Option<&'a str> {
        let mut names =
            self.list("type").filter_map(|name| name.json.as_str()).filter(|name| *name != "null");
        self.json["type"].as_str().or(names.next().filter(|_| names.next().is_none()))
    }

    pub(crate) fn properties(self) -> impl Iterator<Item = (&'a str, Schema<'a>)> {
        let properties = self.json["properties"].as_object().into_iter().flatten();
        properties.map(move |(name, json)| (name.as_str(), Schema { json, is_variant: false, ..self }))
    }

    /// Whether this branch is a map, or has a flattened one.
    pub(crate) fn is_open(self) -> bool {
        let keywords = ["additionalProperties", "unevaluatedProperties", "patternProperties"];
        keywords.iter().filter_map(|keyword| self.json.get(keyword)).any(|others| others != false)
    }

    /// Whether each value is an object with named fields.
    pub(crate) fn has_fields(self) -> bool {
        let branches = self.branches();
        let is_object = |schema: &Schema<'_>| schema.is_object();
        let is_map = branches.iter().any(|it| it.is_open())
            && branches.iter().all(|it| it.properties().next().is_none());
        // A struct with a flattened enum is an object, whatever the branches of that enum say.
        let is_struct = is_object(&self) || self.referenced().is_some_and(|it| is_object(&it));
        !is_map && (is_struct || branches.iter().all(is_object))
    }

    /// The parts of a tuple. Other types have none.
    pub(crate) fn parts(self) -> Vec<Schema<'a>> {
        if let [tuple] = self.branches()[..] { tuple.list("prefixItems").collect() } else { Vec::new() }
    }

    /// The names of this branch's variants without content.
    pub(crate) fn unit_variants(self) -> impl Iterator<Item = &'a str> {
        self.list("enum").map(|name| name.json).chain([&self.json["const"]]).filter_map(Json::as_str)
    }

    /// The name of this branch, if it is a variant of the form `{"Name": content}`.
    pub(crate) fn variant_with_content(self) -> Option<&'a str> {
        let mut properties = self.properties();
        let (name, content) = properties.next()?;
        let is_tag = content.unit_variants().next().is_some() && content.json["type"] == "string";
        (self.is_variant && !is_tag && properties.next().is_none()).then_some(name)
    }

    /// Whether this is an enum in serde's default form: `"Name"` or `{"Name": content}`.
    pub(crate) fn is_enum(self) -> bool {
        let outer = self.referenced().unwrap_or(self);
        let has_content = |branch: Schema<'_>| {
            outer.json.get("oneOf").is_some()
                && branch.json["additionalProperties"] == false
                && branch.properties().count() == 1
                && branch.properties().all(|(_, content)| content.json.get("const").is_none())
        };
        let branches = self.branches();
        !branches.is_empty()
            && branches.into_iter().all(|it| it.unit_variants().next().is_some() || has_content(it))
    }

    /// `None` if the only value is null.
    pub(crate) fn kind(self) -> Option<Kind> {
        self.branches().into_iter().map(Schema::kind_of_branch).reduce(Kind::or)
    }

    pub(crate) fn is_object(self) -> bool {
        self.type_name() == Some("object")
    }

    /// Like [`Schema::kind`], for values that are written as JSON, and do not come from a Rust type.
    pub(crate) fn kind_of_json(self) -> Kind {
        let of_branch = |branch: Schema<'_>| match branch.kind_of_branch() {
            // Only `numeric` holds each integer and each fraction.
            Kind::WideInteger => Kind::Decimal,
            Kind::F64 if branch.json["format"] != "double" => Kind::Decimal,
            Kind::F32 => Kind::F64,
            Kind::Bytes => Kind::Json,
            Kind::Json if branch.has_only_names() => Kind::Text,
            kind => kind,
        };
        self.branches().into_iter().map(of_branch).reduce(Kind::or).unwrap_or(Kind::Json)
    }

    /// Whether this branch lists its values, and all of them are strings or null.
    fn has_only_names(self) -> bool {
        let mut values = self.list("enum").map(|value| value.json).chain(self.json.get("const")).peekable();
        values.peek().is_some() && values.all(|value| value.is_string() || value.is_null())
    }

    fn kind_of_branch(self) -> Kind {
        match (self.type_name().unwrap_or_default(), self.json["format"].as_str().unwrap_or_default()) {
            ("boolean", _) => Kind::Bool,
            ("integer", "int8" | "int16" | "int32" | "int64" | "int" | "uint8" | "uint16" | "uint32") => {
                Kind::I64
            }
            ("integer", _) => Kind::WideInteger,
            ("number", "float") => Kind::F32,
            ("number", _) => Kind::F64,
            ("string", "uuid") => Kind::Uuid,
            ("string", "date") => Kind::Date,
            ("string", "date-time") => Kind::Timestamp,
            ("string", "partial-date-time") => Kind::LocalTimestamp,
            ("string", format) if format == "decimal" || self.json["pattern"] == DECIMAL_PATTERN => {
                Kind::Decimal
            }
            ("string", _) => Kind::Text,
            ("array", _)
                if self.json["items"]["format"] == "uint8" && self.json["items"]["type"] == "integer" =>
            {
                Kind::Bytes
            }
            _ => Kind::Json,
        }
    }
}
