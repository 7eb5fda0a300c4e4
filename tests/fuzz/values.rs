//! Fuzzes the decoder of the self-describing encoding. Whatever it accepts must be encoded and decoded again to the same bytes.

use std::collections::BTreeMap;

use lovebird::{Context, Encoding, Snapshot, StateMachine};
use lovebird_core::service::encoding::Values;
use serde::{Deserialize, Serialize};

/// The names are short, so that the fuzzer finds them.
#[derive(Serialize, Deserialize)]
enum Value {
    A,
    B(Vec<Value>),
    C(u128, i128, f32, f64, char),
    D { a: Option<Option<Box<Value>>>, b: Option<bytes::Bytes> },
    E(BTreeMap<(i8, bool), String>),
    F(Tagged),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "t")]
enum Tagged {
    A {
        a: Option<u64>,
        #[serde(flatten)]
        rest: BTreeMap<String, Vec<Option<()>>>,
    },
}

struct Described;

impl StateMachine for Described {
    const ENCODING: Encoding = Encoding::SelfDescribing;

    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn apply(&mut self, _: &Context, (): ()) {}
    fn query(&self, _: &Context, (): ()) {}
    fn snapshot(&self, _version: u32) {}
    fn restore(&mut self, _version: u32, (): ()) {}
}

pub fn run(input: &[u8]) {
    let bytes = [b"\xff\xd9\xd9\xf7\x01", input].concat();
    let Ok(value) = Values::<Described>::decode::<Value>(&bytes) else { return };
    let encode = |value: &Value| Values::<Described>::encode(Encoding::SelfDescribing, value).unwrap();
    for bytes in [bytes, encode(&value)] {
        assert_eq!(encode(&Value::read_described(1, &mut &bytes[..]).unwrap()), encode(&value));
    }
}
