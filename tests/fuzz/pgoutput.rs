//! The target `pgoutput`. Decodes the input as a message of PostgreSQL's stream, and each of its values as each type.

use std::collections::BTreeMap;
use std::time::SystemTime;

use lovebird_postgres::decode::{Column, Kind, Message, TableChange, message, row};
use serde::Deserialize;
use serde::de::DeserializeOwned;

const TABLE: u32 = 7;

/// Lets the column's type decide, at any depth.
#[derive(Deserialize)]
#[serde(untagged)]
enum Anything {
    Value(serde::de::IgnoredAny),
}

pub(crate) fn run(input: &[u8]) {
    if let Ok(Message::Change(TableChange::Row(_, edit))) = message(input, Some(TABLE)) {
        edit.before.into_iter().chain(edit.after).flatten().for_each(read_as_each_type);
    }
    if let Ok(text) = str::from_utf8(input) {
        read_as_each_type(Some(text));
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        let array = read(&array_of(Kind::Text), Some(&format!("{{{{\"{quoted}\",NULL}}}}")));
        assert_eq!(array, Some([[Some(text.to_owned()), None]]), "any text survives in an array");
    }
}

fn array_of(element: Kind) -> Kind {
    Kind::Array { element: Box::new(element), delimiter: ',' }
}

fn read_as_each_type(text: Option<&str>) {
    let scalars =
        [Kind::Bool, Kind::Integer, Kind::Float, Kind::Json, Kind::Bytes, Kind::Timestamp, Kind::Text];
    for kind in scalars.into_iter().flat_map(|kind| [array_of(kind.clone()), kind]) {
        read::<Anything>(&kind, text);
        read::<Option<Vec<u8>>>(&kind, text);
        read::<SystemTime>(&kind, text);
        assert_eq!(read::<String>(&kind, text).is_some(), text.is_some(), "any value can be a text");
    }
}

fn read<T: DeserializeOwned>(kind: &Kind, text: Option<&str>) -> Option<T> {
    let columns = [Column { name: String::new(), kind: kind.clone() }];
    row::<BTreeMap<String, T>>(&columns, &[text]).ok()?.into_values().next()
}
