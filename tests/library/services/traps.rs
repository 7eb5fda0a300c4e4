//! A service whose messages fail or panic while they are encoded or decoded.

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A state machine that adds numbers. Some queries make it panic, and one command cannot be decoded.
#[derive(Default)]
pub struct Traps(u64);

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Add(u64),
    Withdraw(Overdrawn),
}

/// A value that no node can decode.
#[derive(Debug, Serialize)]
pub struct Overdrawn;

impl<'de> Deserialize<'de> for Overdrawn {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(serde::de::Error::custom("the card has reached its limit of 100"))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Question {
    Sum,
    PanicInQuery,
    PanicInDecoding(Trap),
    PanicInEncoding,
}

/// This value can be encoded, but decoding it panics.
#[derive(Clone, Copy, Debug)]
pub struct Trap;

impl Serialize for Trap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_unit()
    }
}

impl<'de> Deserialize<'de> for Trap {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        panic!("out of luck while decoding")
    }
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
pub enum Answer {
    Sum(u64),
    Panic,
}

impl Serialize for Answer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Answer::Sum(sum) => serializer.serialize_newtype_variant("Answer", 0, "Sum", sum),
            Answer::Panic => panic!("out of luck while encoding"),
        }
    }
}

impl StateMachine for Traps {
    type Command = Command;
    type Reply = u64;
    type Query = Question;
    type Answer = Answer;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, command: Command) -> u64 {
        let Command::Add(add) = command else { unreachable!("no node can decode this command") };
        self.0 += add;
        self.0
    }

    fn query(&self, _: &Context, question: Question) -> Answer {
        match question {
            Question::PanicInQuery => panic!("out of luck while answering"),
            Question::PanicInEncoding => Answer::Panic,
            Question::Sum | Question::PanicInDecoding(_) => Answer::Sum(self.0),
        }
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, sum: u64) {
        self.0 = sum;
    }
}
