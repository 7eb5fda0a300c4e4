use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::Deserialize;

use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Nothing,
    One(u64),
    Pair(i16, u8),
    Named { text: String, maybe: Option<Box<Shape>>, map: BTreeMap<u32, i128> },
    Many(Vec<Shape>),
}

fn shape() -> impl Strategy<Value = Shape> {
    let leaf = prop_oneof![
        Just(Shape::Nothing),
        any::<u64>().prop_map(Shape::One),
        any::<(i16, u8)>().prop_map(|(a, b)| Shape::Pair(a, b)),
    ];
    leaf.prop_recursive(4, 32, 4, |inner| {
        let map = proptest::collection::btree_map(any::<u32>(), any::<i128>(), 0..4);
        prop_oneof![
            (any::<String>(), proptest::option::of(inner.clone()), map)
                .prop_map(|(text, maybe, map)| Shape::Named { text, maybe: maybe.map(Box::new), map }),
            proptest::collection::vec(inner, 0..4).prop_map(Shape::Many),
        ]
    })
}

type Plain = ((u16, u32, u128, i8, i32, i64), (f32, f64, bool, char, ()), [u8; 3]);

fn by_bincode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let decoded = bincode::serde::decode_from_slice(bytes, config::standard().with_limit::<{ 1 << 20 }>());
    decoded.ok().filter(|(_, used)| *used == bytes.len()).map(|(value, _)| value)
}

proptest! {
    #[test]
    fn a_value_survives_encoding_and_decoding(shape in shape(), numbers in any::<((u16, u32, u128, i8, i32, i64), (bool, char), [u8; 3])>()) {
        prop_assert_eq!(Bincode::encode(&shape).unwrap(), bincode::serde::encode_to_vec(&shape, config::standard()).unwrap());
        prop_assert_eq!(Bincode::encode(&numbers).unwrap(), bincode::serde::encode_to_vec(numbers, config::standard()).unwrap());
        prop_assert_eq!(Bincode::decode::<Shape>(&Bincode::encode(&shape).unwrap()).unwrap(), shape);
        prop_assert_eq!(Bincode::decode::<((u16, u32, u128, i8, i32, i64), (bool, char), [u8; 3])>(&Bincode::encode(&numbers).unwrap()).unwrap(), numbers);
    }

    #[test]
    fn any_bytes_decode_as_with_bincode(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
        let text = |value: Option<Plain>| format!("{value:?}");
        prop_assert_eq!(text(Bincode::decode(&bytes).ok()), text(by_bincode(&bytes)));
        prop_assert_eq!(Bincode::decode::<Vec<u16>>(&bytes).ok(), by_bincode(&bytes));
        prop_assert_eq!(Bincode::decode::<(String, Option<i64>)>(&bytes).ok(), by_bincode(&bytes));
    }

    #[test]
    fn a_changed_byte_decodes_as_with_bincode(shape in shape(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = Bincode::encode(&shape).unwrap();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        prop_assert_eq!(Bincode::decode::<Shape>(&bytes).ok(), by_bincode(&bytes));
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Chain(Option<Box<Chain>>);

fn chain(length: u32) -> Vec<u8> {
    let mut bytes = vec![1; length as usize];
    bytes.push(0);
    bytes
}

#[test]
fn deep_nesting_is_refused_and_does_not_overflow_the_stack() {
    // Each link of the chain is nested two levels deep: a struct and an option.
    assert!(Bincode::decode_new::<Chain>(&chain(DEPTH_MAX / 2 - 1)).is_ok());
    let error = Bincode::decode_new::<Chain>(&chain(DEPTH_MAX / 2)).unwrap_err().to_string();
    assert!(error.contains("nested too deeply"), "{error}");
    assert!(Bincode::decode::<Chain>(&chain(DEPTH_MAX / 2)).is_ok(), "data in the log may be deeper");
    assert!(Bincode::decode::<Chain>(&chain(10_000_000)).is_err());
}

#[test]
fn many_small_numbers_decode_except_with_the_rules_of_release_0_1() {
    let numbers = vec![1_u64; 2_200_000];
    let bytes = Bincode::encode(&numbers).unwrap();
    assert_eq!(Bincode::decode::<Vec<u64>>(&bytes).unwrap(), numbers);
    let error = Bincode::decode_as_in_0_1::<Vec<u64>>(&bytes).unwrap_err();
    assert!(error.to_string().contains("Limit"), "{error}");
    let half = &numbers[..1_000_000];
    assert_eq!(Bincode::decode_as_in_0_1::<Vec<u64>>(&Bincode::encode(&half).unwrap()).unwrap(), half);
}

#[test]
fn the_rules_of_release_0_1_do_not_limit_nesting() {
    assert!(Bincode::decode_as_in_0_1::<Chain>(&chain(2 * DEPTH_DECODED_MAX)).is_ok());
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Id<T>(u64, std::marker::PhantomData<T>);

#[test]
fn fields_without_bytes_do_not_count_as_empty_elements() {
    let ids: Vec<Id<String>> = (0..1_100_000).map(|id| Id(id % 200, std::marker::PhantomData)).collect();
    assert_eq!(Bincode::decode_new::<Vec<Id<String>>>(&Bincode::encode(&ids).unwrap()).unwrap(), ids);
}

#[derive(Debug, Serialize, Deserialize)]
struct Sparse(Option<[u64; 32]>);

#[test]
fn few_bytes_that_become_a_large_value_are_refused() {
    let list = Bincode::encode(&vec![0_u8; 2 << 20]).unwrap();
    let error = Bincode::decode_new::<Vec<Sparse>>(&list).map(|list| list.len()).unwrap_err();
    assert!(error.to_string().contains("too much memory"), "{error}");
    let list = Bincode::encode(&(0..100_000).map(|_| Sparse(None)).collect::<Vec<_>>()).unwrap();
    assert_eq!(Bincode::decode_new::<Vec<Sparse>>(&list).unwrap().len(), 100_000);
}

#[derive(Serialize)]
struct Skipping {
    #[serde(skip_serializing_if = "Option::is_none")]
    maybe: Option<u64>,
    rest: Vec<u64>,
}

#[test]
fn a_value_that_could_not_be_decoded_again_is_refused() {
    assert!(Bincode::encode(&Skipping { maybe: Some(1), rest: vec![20] }).is_ok());
    let error = Bincode::encode(&Skipping { maybe: None, rest: vec![20] }).unwrap_err().to_string();
    assert!(error.contains("\"maybe\""), "{error}");
    assert!(write_to(&Skipping { maybe: None, rest: vec![] }, &mut io::sink()).is_err());
}

#[test]
fn a_wrong_length_reserves_no_memory() {
    let huge = Bincode::encode(&u64::MAX).unwrap();
    assert!(Bincode::decode::<String>(&huge).is_err());
    assert!(Bincode::decode::<Vec<u64>>(&huge).is_err());
    let error = Bincode::decode::<Vec<()>>(&huge).unwrap_err().to_string();
    assert!(error.contains("elements without bytes"), "{error}");
    assert_eq!(Bincode::decode::<Vec<()>>(&Bincode::encode(&vec![(); 1000]).unwrap()).unwrap().len(), 1000);
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Gapped {
    First,
    Second,
    #[serde(skip)]
    #[expect(dead_code, reason = "only its position matters")]
    Skipped,
    Third,
    Fourth,
    Fifth,
}

#[test]
fn only_variants_after_a_skipped_one_are_refused() {
    let read = |variant| {
        Bincode::decode_new::<Vec<Gapped>>(&Bincode::encode(&vec![Gapped::First, variant]).unwrap())
    };
    assert_eq!(read(Gapped::Second).unwrap(), [Gapped::First, Gapped::Second]);
    for variant in [Gapped::Third, Gapped::Fourth, Gapped::Fifth] {
        read(variant).unwrap_err();
    }
    assert_eq!(
        Bincode::decode::<Gapped>(&[3]),
        Ok(Gapped::Fourth),
        "a replay must give the same state as before"
    );
}

#[derive(Serialize, Deserialize)]
enum Formats {
    Oldest,
    Old(u8),
    New(u64),
}

/// Reads all formats, and writes the newest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Formats", into = "Formats")]
struct Amount(u64);

impl From<Formats> for Amount {
    fn from(format: Formats) -> Self {
        match format {
            Formats::Oldest => Amount(1),
            Formats::Old(amount) => Amount(amount.into()),
            Formats::New(amount) => Amount(amount),
        }
    }
}

impl From<Amount> for Formats {
    fn from(amount: Amount) -> Self {
        Formats::New(amount.0)
    }
}

#[test]
fn a_type_may_turn_an_old_variant_into_a_newer_one() {
    assert_eq!(Bincode::decode_new(&Bincode::encode(&Formats::Old(7)).unwrap()), Ok(Amount(7)));
}
