//! States that serde finds hard to write or to read.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::in_memory::rest;

/// A service that is its own snapshot. A test chooses the shape of the state, and the service keeps that shape.
///
/// Each start of a cluster reports that the snapshots cannot work. The report is about [`Note`], and does not concern the other shapes.
#[derive(Clone, Serialize, Deserialize)]
pub enum OddState {
    /// A command is a number for the tree.
    Tree(Tree),
    /// A command is a further name.
    Names(Vec<Name>),
    /// A command is a further note, unless it is empty. The reply is the number of notes.
    Notes(Vec<Note>),
    /// Any command pays the order. The reply is the former state.
    Order(Order),
    /// Commands change nothing.
    Slow(SlowToWrite),
}

impl StateMachine for OddState {
    type Command = String;
    type Reply = String;
    type Query = ();
    type Answer = ();
    type Snapshot = OddState;

    fn apply(&mut self, _: &Context, text: String) -> String {
        match self {
            OddState::Tree(tree) => tree.insert(text.parse().unwrap()),
            OddState::Names(names) => names.push(Name::of(text)),
            OddState::Notes(notes) => {
                if !text.is_empty() {
                    notes.push(Note::Text { text });
                }
                return notes.len().to_string();
            }
            OddState::Order(order) => return format!("{:?}", std::mem::replace(order, Order::Paid)),
            OddState::Slow(_) => {}
        }
        String::new()
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) -> OddState {
        self.clone()
    }

    fn restore(&mut self, _version: u32, state: OddState) {
        *self = state;
    }
}

/// An unbalanced search tree. Many services keep their state in such a tree.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Tree(Option<Box<(u64, Tree, Tree)>>);

impl Tree {
    fn insert(&mut self, number: u64) {
        let mut place = self;
        while place.0.is_some() {
            let node = place.0.as_mut().unwrap();
            place = if number < node.0 { &mut node.1 } else { &mut node.2 };
        }
        place.0 = Some(Box::new((number, Tree::default(), Tree::default())));
    }
}

#[derive(Default)]
struct Table {
    numbers: BTreeMap<String, usize>,
    texts: Vec<String>,
}

static TABLE: Mutex<Option<Table>> = Mutex::new(None);

/// A name, stored as the position of its text in the global table.
#[derive(Clone, Copy)]
pub struct Name(usize);

impl Name {
    pub fn of(text: String) -> Name {
        let mut table = TABLE.lock().unwrap();
        let table = table.get_or_insert_default();
        let next = table.texts.len();
        let number = *table.numbers.entry(text.clone()).or_insert(next);
        if number == next {
            table.texts.push(text);
        }
        Name(number)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        TABLE.lock().unwrap().as_ref().unwrap().texts[self.0].serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Name::of)
    }
}

/// To decode this type, serde asks the format for the type of the next value. Our format does not store types, so this type can be encoded
/// but not decoded.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum Note {
    Text { text: String },
}

/// serde writes `Paid` as variant 1, and reads variant 1 as `Refunded`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    #[serde(skip)]
    Draft,
    Paid,
    Refunded,
}

/// Writing the value `true` takes a second.
#[derive(Clone, Deserialize)]
pub struct SlowToWrite(pub bool);

impl Serialize for SlowToWrite {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        rest(Duration::from_secs(self.0.into()));
        serializer.serialize_bool(self.0)
    }
}
