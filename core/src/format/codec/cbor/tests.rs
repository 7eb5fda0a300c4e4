use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

use ciborium::Value;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(1, value, &mut bytes).unwrap();
    bytes.split_off(MARK.len())
}

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
    decode(&encode(value), true).map(|(_, value)| value).map_err(|error| error.0)
}

fn assert_survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    assert_eq!(convert::<T>(&value).unwrap(), value);
    let bytes = [encode(&value), vec![7]].concat();
    let mut stream = &bytes[..];
    assert_eq!((read::<T>(&mut stream).unwrap(), stream), (value, &[7][..]));
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Tree {
    Unit,
    Numbers(u64, i64, f32, f64),
    Text { text: String, letter: char, bytes: bytes::Bytes },
    List(Vec<Tree>),
    Map(BTreeMap<(u8, bool), Tree>),
    Maybe(Option<Box<Tree>>),
}

fn trees() -> impl Strategy<Value = Tree> {
    let leaves = prop_oneof![
        Just(Tree::Unit),
        (any::<(u64, i64, f32, f64)>(), 0..64).prop_map(|((a, b, c, d), by)| Tree::Numbers(
            a >> by,
            b >> by,
            c,
            d
        )),
        any::<(String, char, Vec<u8>)>().prop_map(|(text, letter, bytes)| Tree::Text {
            text,
            letter,
            bytes: bytes.into()
        }),
    ];
    leaves.prop_recursive(4, 32, 4, |tree| {
        prop_oneof![
            vec(tree.clone(), 0..4).prop_map(Tree::List),
            btree_map(any::<(u8, bool)>(), tree.clone(), 0..4).prop_map(Tree::Map),
            proptest::option::of(tree.prop_map(Box::new)).prop_map(Tree::Maybe),
        ]
    })
}

/// serde buffers the content of such a type, and decodes it a second time.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Only { value: T },
}

proptest! {
    #[test]
    fn values_survive(tree in trees(), more: (Option<Option<Option<()>>>, Option<Option<u8>>, IpAddr), big: (u128, i128), by in 0..128) {
        assert_survives((tree.clone(), more, big.0 >> by, big.1 >> by));
        assert_survives(Tagged::Only { value: (tree, more) });
    }

    #[test]
    fn another_decoder_reads_the_same(tree in trees()) {
        let read: Value = ciborium::from_reader(&encode(&tree)[1..]).unwrap();
        prop_assert_eq!(read, Value::serialized(&tree).unwrap());
    }

    #[test]
    fn damaged_bytes_give_an_error_or_a_value_that_survives(tree in trees(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&tree);
        let at = at.index(bytes.len());
        prop_assert!(decode::<Tree>(&bytes[..at], true).is_err());
        bytes[at] = byte;
        if let Ok((_, other)) = decode::<Tree>(&bytes, true) {
            prop_assert_eq!(encode(&convert::<Tree>(&other).unwrap()), encode(&other));
        }
    }
}

#[test]
fn the_bytes_never_change() {
    let value = Tagged::Only { value: (500, -1, Some(()), Tree::Unit) };
    assert_eq!(
        encode(&value),
        b"\x01\xbf\x64type\x64Only\x65value\x9f\x19\x01\xf4\x20\xd9\xb1\xbd\xf6\x64Unit\xff\xff"
    );
    assert_survives("long".repeat(10_000));
}

#[test]
fn a_variant_can_gain_its_first_field() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Later {
        Unit {
            #[serde(default)]
            count: u8,
        },
    }
    assert_eq!(convert(&Tree::Unit), Ok(Later::Unit { count: 0 }));
    assert_eq!(convert(&Later::Unit { count: 0 }), Ok(Tree::Unit));
}

#[test]
fn depth_memory_and_lengths_are_limited() {
    let nested = |levels: u32| {
        let bytes = [vec![1], vec![ARRAY; levels as usize], vec![END; levels as usize]].concat();
        [true, false].map(|is_new| decode::<serde::de::IgnoredAny>(&bytes, is_new).is_ok())
    };
    assert_eq!(
        [DEPTH_MAX, DEPTH_MAX + 1, 1 << 20].map(nested),
        [[true, true], [false, true], [false, false]]
    );

    #[derive(Debug, Deserialize)]
    struct Endless(#[expect(dead_code)] Option<Box<Endless>>);
    assert!(convert::<Endless>(&0).unwrap_err().contains("too deeply"));

    let large = |count| {
        Vec::<Option<[u64; 32]>>::deserialize(&mut Decoder::new(
            &encode(&vec![(); count])[1..],
            None,
            9,
            1 << 20,
        ))
        .is_ok()
    };
    assert_eq!([3000, 5000].map(large), [true, false]);
    assert!(decode::<String>(b"\x01\x7b\x7f\xff\xff\xff\xff\xff\xff\xff", true).is_err());
}
