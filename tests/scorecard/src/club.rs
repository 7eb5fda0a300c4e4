//! A club in shards, with an index of its members by city. Each member gets a card with a number, and each command costs a fee.
//!
//! Its mistakes show only after a reshape, or after a skipped command.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::check::{Groups, Rng, Workload};
use lovebird::reshape::OwnedKeys;
use lovebird::{Context, Keyed, StateMachine, store};
use serde::{Deserialize, Serialize};

const CITIES: [&str; 4] = ["Lima", "Oslo", "Pune", "Reno"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// `retain_keys` forgets the index, so both new shards have all of it.
    SplitDoublesIndex,
    /// `retain_keys` filters the index by its own key, which is not the shard key.
    SplitDropsIndex,
    /// `retain_keys` leaves the fees in both new shards.
    SplitDoublesTotal,
    /// The snapshot has the number of the shard, so both new shards give out cards under that of their parent.
    ShardInSnapshot,
    /// The fees follow from the log index, which a skipped command takes, too.
    TotalFromLogIndex,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Join { name: String, city: String },
    Leave { name: String },
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        let (Command::Join { name, .. } | Command::Leave { name }) = self;
        name.as_bytes()
    }
}

/// The shard that has given a card out, and its number there.
type CardNumber = (u32, u64);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Register {
    shard: u32,
    /// The city of each member.
    members: BTreeMap<String, String>,
    by_city: BTreeSet<(String, String)>,
    last_card: u64,
    fees: u64,
}

pub(crate) struct Club {
    mistake: Mistake,
    register: Register,
}

impl StateMachine for Club {
    type Command = Command;
    type Reply = Option<CardNumber>;
    type Query = ();
    type Answer = u64;
    type Snapshot = Register;

    fn apply(&mut self, context: &Context, command: Command) -> Option<CardNumber> {
        let Register { shard, members, by_city, last_card, fees } = &mut self.register;
        *fees = if self.mistake == Mistake::TotalFromLogIndex { context.index() } else { *fees + 1 };
        match command {
            Command::Join { name, .. } if members.contains_key(&name) => None,
            Command::Join { name, city } => {
                by_city.insert((city.clone(), name.clone()));
                members.insert(name, city);
                *last_card += 1;
                Some((*shard, *last_card))
            }
            Command::Leave { name } => {
                by_city.remove(&(members.remove(&name)?, name));
                None
            }
        }
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.register.fees
    }

    fn snapshot(&self, _version: u32) -> Register {
        self.register.clone()
    }

    fn restore(&mut self, _version: u32, register: Register) {
        let shard =
            if self.mistake == Mistake::ShardInSnapshot { register.shard } else { self.register.shard };
        self.register = Register { shard, ..register };
    }

    fn retain_keys(&mut self, keys: &OwnedKeys) -> store::Result<()> {
        let Register { members, by_city, fees, .. } = &mut self.register;
        members.retain(|name, _| keys.contains(name));
        by_city.retain(|(city, name)| match self.mistake {
            Mistake::SplitDoublesIndex => true,
            Mistake::SplitDropsIndex => keys.contains(name) && keys.contains(city),
            _ => keys.contains(name),
        });
        if !keys.keeps_the_rest() && self.mistake != Mistake::SplitDoublesTotal {
            *fees = 0;
        }
        Ok(())
    }
}

pub(crate) fn workload(mistake: Mistake) -> Workload<Club> {
    let make = move |group: &lovebird::shards::Group| Club {
        mistake,
        register: Register { shard: group.number, ..Register::default() },
    };
    let workload = Workload::groups("clubs", 2, make)
        .commands(command)
        .queries(|_| ())
        .invariant(|step| {
            let Register { members, by_city, .. } = &step.state().register;
            let expected = members.iter().map(|(name, city)| (city.clone(), name.clone())).collect();
            assert_eq!(*by_city, expected, "the index does not match the members");
        })
        .when_idle(check_fees_and_cards)
        .all_incidents();
    // Both children of a shard go on with its log index, so a reshape would show this mistake first.
    if mistake == Mistake::TotalFromLogIndex { workload.without_incident("reshape") } else { workload }
}

fn command(rng: &mut Rng) -> Command {
    let name = format!("member-{}", rng.below(12));
    if rng.once_in(3) {
        Command::Leave { name }
    } else {
        Command::Join { name, city: rng.one_of(&CITIES).to_string() }
    }
}

fn check_fees_and_cards(clubs: &Groups<'_, Club>) {
    let fees: u64 = clubs.iter().map(|club| club.query(())).sum();
    assert_eq!(fees, clubs.records().count() as u64, "each command must cost one fee");
    let mut cards = BTreeSet::new();
    for card in clubs.records().filter_map(|record| record.reply()?) {
        assert!(cards.insert(card), "two members have got the card {card:?}");
    }
}
