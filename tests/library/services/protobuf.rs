//! Protobuf messages as the values of a service.

use std::collections::HashMap;

use lovebird::check::{Rng, Workload};
use lovebird::services::Proto;
use lovebird::{Context, Encoding, Read, Snapshot, StateMachine};
use lovebird_core::format::codec::{Bincode, Codec, from_cbor, to_cbor};
use lovebird_core::service::outline::Outline;
use lovebird_core::service::text::{describe, parse};
use lovebird_tests::check::{fails, passes};
use lovebird_tests::in_memory::{Cluster, restart_all};
use prost::Message;

#[derive(Clone, PartialEq, Message)]
struct Stock {
    #[prost(map = "uint64, uint64", tag = "1")]
    counts: HashMap<u64, u64>,
}

/// A later release of [`Stock`], with each kind of field.
#[derive(Clone, PartialEq, Message)]
struct Order {
    #[prost(map = "uint64, uint64", tag = "1")]
    counts: HashMap<u64, u64>,
    #[prost(string, tag = "2")]
    note: String,
    #[prost(bytes = "bytes", tag = "3")]
    seal: bytes::Bytes,
    #[prost(double, repeated, tag = "4")]
    prices: Vec<f64>,
    #[prost(enumeration = "Speed", repeated, tag = "5")]
    r#type: Vec<i32>,
    #[prost(bool, tag = "6")]
    is_paid: bool,
    #[prost(message, optional, tag = "7")]
    gift: Option<()>,
    #[prost(oneof = "Payment", tags = "8")]
    payment: Option<Payment>,
}

#[derive(Clone, Copy, Debug, PartialEq, prost::Enumeration)]
enum Speed {
    Express = 0,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Payment {
    #[prost(message, tag = "8")]
    Barter(Stock),
}

fn order() -> Proto<Order> {
    Proto(Order {
        counts: HashMap::from([(10, 1), (9, u64::MAX)]),
        note: "ü \"a\", }\n\0\u{7f}\\".to_owned(),
        seal: b"\xff\"\0"[..].into(),
        prices: vec![-1.5, 1e-7, f64::INFINITY, f64::NEG_INFINITY],
        r#type: vec![0, -7],
        is_paid: true,
        gift: Some(()),
        payment: Some(Payment::Barter(Stock::default())),
    })
}

/// Version 1 has bincode, and version 2 is self-describing.
#[derive(Default)]
struct Depot {
    stock: Proto<Stock>,
    forgets: bool,
}

impl StateMachine for Depot {
    type Command = Proto<Stock>;
    type Reply = Proto<Stock>;
    type Query = Proto<()>;
    type Answer = Proto<Stock>;
    type Snapshot = Proto<Stock>;

    const VERSION: u32 = 2;
    const ENCODING: Encoding = Encoding::SelfDescribing;
    const ENCODING_SINCE: u32 = 2;

    fn apply(&mut self, context: &Context, delivery: Proto<Stock>) -> Proto<Stock> {
        context.emit(&delivery);
        self.stock.counts.extend(&delivery.counts);
        self.stock.clone()
    }

    fn query(&self, _: &Context, _: Proto<()>) -> Proto<Stock> {
        self.stock.clone()
    }

    fn snapshot(&self, _: u32) -> Proto<Stock> {
        self.stock.clone()
    }

    fn restore(&mut self, _: u32, stock: Proto<Stock>) {
        self.stock = if self.forgets { Proto::default() } else { stock };
    }
}

fn stock<const N: usize>(counts: [(u64, u64); N]) -> Proto<Stock> {
    Stock { counts: counts.into() }.into()
}

#[tokio::test(start_paused = true)]
async fn a_cluster_takes_messages_and_keeps_them() {
    let mut cluster = Cluster::start(3, Depot::default).await;
    assert_eq!(cluster.client().propose(stock([(7, 5)])).await.unwrap().reply, stock([(7, 5)]));
    restart_all(&mut cluster).await;
    assert_eq!(cluster.client().query(Proto(()), Read::Linearizable).await.unwrap().answer, stock([(7, 5)]));
}

#[test]
fn each_encoding_holds_the_bytes_of_the_message() {
    let message = stock([(7, 5)]);
    assert_eq!(Bincode::encode(&message).unwrap(), b"\x06\x0a\x04\x08\x07\x10\x05");
    assert_eq!(to_cbor(&message).unwrap(), b"\x46\x0a\x04\x08\x07\x10\x05");
    assert_eq!(parse(r#"b"\x0a\x04\x08\x07\x10\x05""#), Ok(message));

    assert_eq!(Bincode::decode_new(&Bincode::encode(&order()).unwrap()), Ok(order()));
    assert_eq!(from_cbor(&to_cbor(&order()).unwrap()), Ok(order()));
    let json = serde_json::to_string(&order()).unwrap();
    assert_eq!(serde_json::from_str::<Proto<Order>>(&json).unwrap(), order());
    assert_eq!(Proto::<Order>::unfit_part(), None);
}

#[test]
fn unknown_fields_are_dropped_and_half_a_message_is_refused() {
    let older: Proto<Stock> = Bincode::decode_new(&Bincode::encode(&order()).unwrap()).unwrap();
    assert_eq!(older.counts, order().counts);
    let error = Bincode::decode_new::<Proto<Stock>>(b"\x03\x0a\x04\x08").unwrap_err();
    assert!(error.0.contains("Stock.counts"), "{error}");
}

#[test]
fn reports_show_each_kind_of_field() {
    let expected = concat!(
        r#"{counts: {9: 18446744073709551615, 10: 1}, note: "ü \"a\", }\n\0\u{7f}\\", seal: b"\xff\"\x00", "#,
        "prices: [-1.5, 1e-7, inf, -inf], type: [Express, -7], is_paid: true, gift: Some(()), ",
        "payment: Some(Barter({counts: {}}))}",
    );
    assert_eq!(format!("{:?}", Outline::of(&order())), expected);

    // The history and the audit show these two texts.
    let line = describe(&order());
    assert!(line.ends_with("is_paid: true, gift: Some(()), payment: Some(Barter((counts: {}))))"), "{line}");
    assert!(describe(&Proto(Order::default())).ends_with("is_paid: false, gift: None, payment: None)"));
    let mut state = Vec::new();
    stock([(7, 5)]).describe(&mut state).unwrap();
    assert_eq!(String::from_utf8(state).unwrap(), "(\n    counts: {\n        7: 5,\n    },\n)");
}

#[test]
fn a_debug_text_of_another_form_is_shown_whole() {
    #[derive(Message)]
    #[prost(skip_debug)]
    struct Raw(#[prost(string, tag = "1")] String);

    impl std::fmt::Debug for Raw {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(&self.0)
        }
    }

    for text in ["", "<secret>", "[1, ", "\"\\ü", "A { b: 1, .. }", "A(1, 2)", "1 2"] {
        assert_eq!(Outline::of(&Proto(Raw(text.to_owned()))), Outline::Text(text.to_owned()));
    }
}

#[test]
fn the_check_accepts_any_order_of_a_map() {
    let delivery = |rng: &mut Rng| stock([(); 3].map(|()| (rng.below(6), rng.below(100))));
    let workload = Workload::of(Depot::default).commands(delivery).queries(|_| Proto(()));
    passes(workload.invariant(|step| assert_eq!(step.events().pop(), step.command())));
}

#[test]
fn the_check_names_the_field_that_differs() {
    let workload = Workload::of(|| Depot { forgets: true, ..Depot::default() }).commands(|_| stock([(7, 5)]));
    fails(
        workload,
        &["- state.counts.7: 5", "{counts: {7: 5}} -> {counts: {7: 5}}, emits [{counts: {7: 5}}]"],
    );
}
