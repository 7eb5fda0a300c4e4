//! Shopping carts with everyday types in their commands, replies, events and states. The bytes of such values differ
//! between replicas, or the values are not equal to themselves, though the service is correct.

use std::collections::{HashMap, HashSet};

use lovebird::check::{Rng, Workload};
use lovebird::{Context, Data, Encoding, StateMachine};
use proptest::collection::{btree_map, vec};
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const CUSTOMERS: u8 = 3;
const WORDS: [&str; 5] = ["tea", "rice", "", "größe", "a \"b\""];
const ODD_FLOATS: [f64; 5] = [f64::NAN, f64::INFINITY, -0.0, f64::MIN_POSITIVE, 1e300];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// Floats are added in the order of a `HashMap`, so the last digit of their sum differs.
    FloatSum,
    /// An event is emitted for each item, in the order of a `HashMap`.
    EventOrder,
}

/// What a cart has besides the types that all encodings support.
pub(crate) trait Details: Data + Clone + Default + Sync {
    const ENCODING: Encoding;

    fn merge(&mut self, other: Self);
}

/// The customer's last rating, which may be any float.
impl Details for f64 {
    const ENCODING: Encoding = Encoding::Bincode;

    fn merge(&mut self, other: f64) {
        *self = other;
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Invoice {
    price: Decimal,
    rating: f32,
    notes: HashMap<String, Value>,
}

impl Details for Invoice {
    const ENCODING: Encoding = Encoding::SelfDescribing;

    fn merge(&mut self, other: Invoice) {
        self.price += other.price;
        self.rating = other.rating;
        self.notes.extend(other.notes);
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Cart<D> {
    kilograms: HashMap<String, f64>,
    coupons: HashSet<String>,
    details: D,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command<D> {
    Add { customer: u8, more: Cart<D> },
    Order { customer: u8 },
}

#[derive(Serialize, Deserialize)]
enum Event<D> {
    Pick { item: String },
    Ship { cart: Cart<D>, kilograms: f64 },
}

pub(crate) struct Carts<D> {
    mistake: Mistake,
    carts: HashMap<u8, Cart<D>>,
}

impl<D: Details> Carts<D> {
    fn order(&mut self, context: &Context, customer: u8) -> Option<Cart<D>> {
        let cart = self.carts.remove(&customer)?;
        let unsorted: Vec<&String> = cart.kilograms.keys().collect();
        let mut sorted = unsorted.clone();
        sorted.sort();
        let items = |mistake| if self.mistake == mistake { &unsorted } else { &sorted };
        for item in items(Mistake::EventOrder) {
            context.emit(&Event::<D>::Pick { item: item.to_string() });
        }
        let kilograms = items(Mistake::FloatSum).iter().map(|item| cart.kilograms[*item]).sum();
        context.emit(&Event::Ship { cart: cart.clone(), kilograms });
        Some(cart)
    }
}

impl<D: Details> StateMachine for Carts<D> {
    const ENCODING: Encoding = D::ENCODING;

    type Command = Command<D>;
    type Reply = Option<Cart<D>>;
    type Query = HashSet<u8>;
    type Answer = HashMap<u8, Cart<D>>;
    type Snapshot = HashMap<u8, Cart<D>>;

    fn apply(&mut self, context: &Context, command: Command<D>) -> Option<Cart<D>> {
        match command {
            Command::Add { customer, more } => {
                let cart = self.carts.entry(customer).or_default();
                for (item, kilograms) in more.kilograms {
                    *cart.kilograms.entry(item).or_default() += kilograms;
                }
                cart.coupons.extend(more.coupons);
                cart.details.merge(more.details);
                Some(cart.clone())
            }
            Command::Order { customer } => self.order(context, customer),
        }
    }

    fn query(&self, _: &Context, customers: HashSet<u8>) -> Self::Answer {
        customers
            .into_iter()
            .filter_map(|customer| Some((customer, self.carts.get(&customer)?.clone())))
            .collect()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.carts.clone()
    }

    fn restore(&mut self, _version: u32, carts: Self::Snapshot) {
        self.carts = carts;
    }
}

pub(crate) fn in_bincode(mistake: Mistake) -> Workload<Carts<f64>> {
    workload(mistake, |rng| *rng.one_of(&ODD_FLOATS))
}

/// Draws the invoices from a `proptest` strategy.
pub(crate) fn with_invoices() -> Workload<Carts<Invoice>> {
    workload(Mistake::None, |rng| rng.sample(invoices()))
}

fn workload<D: Details>(mistake: Mistake, details: fn(&mut Rng) -> D) -> Workload<Carts<D>> {
    let customer = |rng: &mut Rng| rng.below(CUSTOMERS.into()) as u8;
    let word = |rng: &mut Rng| rng.one_of(&WORDS).to_string();
    Workload::of(move || Carts { mistake, carts: HashMap::new() })
        .commands(move |rng| {
            if rng.once_in(3) {
                return Command::Order { customer: customer(rng) };
            }
            let kilograms = (0..rng.below(4)).map(|_| (word(rng), rng.below(100) as f64 / 10.0)).collect();
            let coupons = (0..rng.below(4)).map(|_| word(rng)).collect();
            Command::Add { customer: customer(rng), more: Cart { kilograms, coupons, details: details(rng) } }
        })
        .queries(move |rng| HashSet::from([customer(rng), customer(rng)]))
}

fn invoices() -> impl Strategy<Value = Invoice> {
    let word = || proptest::sample::select(&WORDS[..]).prop_map(str::to_owned);
    let leaf = move || {
        prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            word().prop_map(Value::from),
        ]
    };
    let json = prop_oneof![leaf(), btree_map(word(), vec(leaf(), 0..3), 0..3).prop_map(Value::from_iter)];
    let price = (-9_999..9_999_i64, 0..4_u32).prop_map(|(digits, scale)| Decimal::new(digits, scale));
    (price, proptest::num::f32::ANY, vec((word(), json), 0..3)).prop_map(|(price, rating, notes)| Invoice {
        price,
        rating,
        notes: notes.into_iter().collect(),
    })
}
