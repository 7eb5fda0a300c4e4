//! Holds the table of calls against `lovebird.proto`.

use std::any::type_name;
use std::collections::BTreeSet;

use lovebird_core::ports::access::Action;
use lovebird_core::ports::transport::calls::METHODS;

use super::*;

const PROTO: &str = include_str!("../../proto/lovebird.proto");

/// A method's path, and the fields of its request and of its reply. The `bool`s say which of them are streams.
type Signature = (String, [(bool, Vec<&'static str>); 2]);

/// The declarations in a message. Messages with equal fields are equal on the wire, whatever their names.
fn fields(message: &str) -> Vec<&'static str> {
    let start = format!("message {message} {{");
    let mut lines = PROTO.lines().skip_while(|line| !line.starts_with(&start));
    let is_empty = lines.next().unwrap_or_else(|| panic!("there is no message {message}")).ends_with('}');
    let body = lines.take_while(|line| !is_empty && *line != "}");
    body.map(str::trim).filter(|line| !line.starts_with("//")).collect()
}

fn fields_of<T: Wire>() -> Vec<&'static str> {
    fields(type_name::<T::Proto>().rsplit("::").next().unwrap())
}

fn declared() -> BTreeSet<Signature> {
    let side = |text: &str| (text.starts_with("stream "), fields(text.trim_start_matches("stream ")));
    let (mut service, mut all) = ("", BTreeSet::new());
    for line in PROTO.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix("service ") {
            service = rest.trim_end_matches(" {");
        } else if let Some(rest) = line.strip_prefix("rpc ") {
            let parts: Vec<&str> = rest.split(['(', ')']).collect();
            all.insert((format!("{service}/{}", parts[0]), [side(parts[1]), side(parts[3])]));
        }
    }
    all
}

macro_rules! request_type {
    ($first:ty) => { $first };
    ($first:ty, $item:ty) => { Frame<$first, $item> };
}

macro_rules! signatures {
    (
        methods { $(
            $method:ident($($argument:ident: $type:ty),+) $([$requests:ident: $item:ty])? -> $shape:ident<$reply:ty>,
            $path:literal, $action:ident, $repeatable:ident, $kind:literal $({ $($names:tt)* })?;
        )* }
        named $named:tt
    ) => {
        #[allow(unused_parens)]
        fn in_table() -> BTreeSet<Signature> {
            BTreeSet::from([$(($path.to_owned(), [
                (method_at($path).streams_requests, fields_of::<request_type!(($($type),+) $(, $item)?)>()),
                (method_at($path).streams_replies, fields_of::<$reply>()),
            ])),*])
        }
    };
}

lovebird_core::table_of_calls!(signatures);

#[test]
fn the_table_and_the_protocol_have_the_same_methods_shapes_and_messages() {
    let (table, protocol) = (in_table(), declared());
    assert!(table == protocol, "{:#?}", table.symmetric_difference(&protocol).collect::<Vec<_>>());
    assert_eq!(table.len(), METHODS.len(), "two rows have the same path");
}

#[test]
fn exactly_the_methods_of_peers_are_for_nodes_only() {
    for method in METHODS {
        assert_eq!(method.path.starts_with("Peers/"), method.action == Action::Replicate, "{}", method.path);
    }
}
