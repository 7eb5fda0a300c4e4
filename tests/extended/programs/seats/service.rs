//! Seat reservations with everyday types. `More` holds the fields that a later version adds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use chrono::{DateTime, TimeDelta, Utc};
use lovebird::{Context, Data, Encoding, Keyed, PrimaryBackup, StateMachine};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

pub trait Fields: Data + Clone + Default + PartialEq {
    const VERSION: u32;
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct First {}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Second {
    #[serde(default)]
    note: String,
}

impl Fields for First {
    const VERSION: u32 = 1;
}

impl Fields for Second {
    const VERSION: u32 = 2;
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Command<More> {
    Create {
        show: Uuid,
        price: Decimal,
        #[serde(default, skip_serializing_if = "Value::is_null")]
        metadata: Value,
        #[serde(flatten)]
        more: More,
    },
    Hold {
        show: Uuid,
        seats: BTreeSet<u32>,
        hold_ms: u32,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Reply {
    Held { total: Decimal, until: DateTime<Utc> },
    Other(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Event {
    Expired { show: Uuid, seat: u32 },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Query {
    Show { show: Uuid },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Show<More> {
    price: Decimal,
    metadata: Value,
    held: BTreeMap<u32, DateTime<Utc>>,
    #[serde(flatten)]
    more: More,
}

#[derive(Clone, Default)]
pub struct Seats<More>(BTreeMap<Uuid, Show<More>>);

impl<More> Keyed for Command<More> {
    fn key(&self) -> &[u8] {
        let (Command::Create { show, .. } | Command::Hold { show, .. }) = self;
        show.as_bytes()
    }
}

impl Keyed for Query {
    fn key(&self) -> &[u8] {
        let Query::Show { show } = self;
        show.as_bytes()
    }
}

impl<More: Fields> StateMachine for Seats<More> {
    type Command = Command<More>;
    type Reply = Reply;
    type Query = Query;
    type Answer = Option<Show<More>>;
    type Snapshot = BTreeMap<Uuid, Show<More>>;

    const ENCODING: Encoding = Encoding::SelfDescribing;
    const VERSION: u32 = More::VERSION;

    fn version_needed(command: &Command<More>) -> u32 {
        1 + u32::from(matches!(command, Command::Create { more, .. } if *more != More::default()))
    }

    fn apply(&mut self, context: &Context, command: Command<More>) -> Reply {
        match command {
            Command::Create { show, price, metadata, more } => {
                self.0.insert(show, Show { price, metadata, held: BTreeMap::new(), more });
                Reply::Other("created".to_owned())
            }
            Command::Hold { show, seats, hold_ms } => {
                let is_free = |show: &&mut Show<More>| !seats.iter().any(|seat| show.held.contains_key(seat));
                let Some(show) = self.0.get_mut(&show).filter(is_free) else {
                    return Reply::Other("refused".to_owned());
                };
                let until = DateTime::from(context.time()) + TimeDelta::milliseconds(hold_ms.into());
                show.held.extend(seats.iter().map(|seat| (*seat, until)));
                Reply::Held { total: show.price.saturating_mul(seats.len().into()), until }
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.0.values().flat_map(|show| show.held.values()).min().map(|until| (*until).into())
    }

    fn wake(&mut self, context: &Context) {
        for (id, show) in &mut self.0 {
            for (seat, _) in show.held.extract_if(.., |_, until| SystemTime::from(*until) <= context.time()) {
                context.emit(&Event::Expired { show: *id, seat });
            }
        }
    }

    fn query(&self, _: &Context, Query::Show { show }: Query) -> Self::Answer {
        self.0.get(&show).cloned()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, shows: Self::Snapshot) {
        self.0 = shows;
    }
}

impl<More: Fields> PrimaryBackup for Seats<More> {
    type Request = Command<More>;

    fn execute(&self, _: &Context, request: Command<More>) -> Command<More> {
        request
    }
}
