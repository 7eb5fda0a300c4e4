//! The JSON Schemas of the types that have the JSON of another type.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::command::{Condition, Form, Step, Write};
use super::packed::{Key, Packed, PackedRow, Row};
use super::query::{Query, Question};

macro_rules! same_json {
    ($name:ident<$($parameter:ident),+> as $form:ty) => {
        impl<$($parameter: JsonSchema),+> JsonSchema for $name<$($parameter),+> {
            fn inline_schema() -> bool {
                <$form>::inline_schema()
            }

            fn schema_name() -> Cow<'static, str> {
                <$form>::schema_name()
            }

            fn schema_id() -> Cow<'static, str> {
                <$form>::schema_id()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                <$form>::json_schema(generator)
            }
        }
    };
}

same_json!(Packed<T> as T);
same_json!(Key<K> as K);
same_json!(PackedRow<K, V> as Row<K, V>);
same_json!(Query<K> as Question<K>);
same_json!(Step<K, V> as Form<K, V, Vec<Condition<K, V>>, Vec<Write<K, V>>>);
