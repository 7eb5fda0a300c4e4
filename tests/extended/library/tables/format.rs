//! The bytes in users' logs, snapshots and stores. They never change.

use std::time::SystemTime;

use lovebird::store::Store;
use lovebird::tables::{Bookmark, InStore, Outcome, Query, TableKey, TableStore};
use lovebird::{Context, Data, DiskStateMachine, Keyed, Snapshot, StateMachine};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_redb::RedbStore;

use super::*;

/// The key 7 with the value "a", from the first change of record 9.
const ROW: &[u8] = b"\x01\x07\x02\x61a\0\0\0\0\0\0\0\x09\0\0";

#[track_caller]
fn frozen<T: Data>(value: T, bytes: &[u8]) {
    assert_eq!(Bincode::encode(&value).unwrap(), bytes);
    assert_eq!(Bincode::encode(&Bincode::decode_new::<T>(bytes).unwrap()).unwrap(), bytes);
    assert!((0..bytes.len()).all(|cut| Bincode::decode_new::<T>(&bytes[..cut]).is_err()));
}

fn put() -> Step<u32, String> {
    Step::new().put(&7, &"a".into())
}

#[test]
fn messages_keep_their_bytes() {
    frozen(put(), b"\0\x01\x07\x02\x61a");
    frozen(Step::<u32, String>::new().delete(&7), b"\x01\x01\x07");
    frozen(
        put().delete(&8).if_absent(&1).if_present(&2).if_version(&3, 9).if_value(&4, &String::new()),
        &[2, 4, 0, 1, 1, 1, 1, 2, 2, 1, 3, 9, 3, 1, 4, 1, 0x60, 2, 0, 1, 7, 2, 0x61, b'a', 1, 1, 8],
    );
    frozen([Outcome::Done, Outcome::Conflict { condition: 2, version: 9 }], &[0, 1, 2, 9]);
    frozen([Query::get(&7_u32), Query::changed(3, 9)], &[0, 1, 7, 2, 3, 9]);
    frozen(Query::range(7..8_u32, 5), &[1, 1, 1, 7, 0, 0, 1, 1, 8, 0, 1, 5]);
    frozen([Change::new(7, Some("a".to_owned())), Change::new(8, None)], b"\x01\x07\x01\x02\x61a\x01\x08\0");
    let bookmark = r#"[null, {"after":1, "base":{"log":2,"index":3,"time_ns":4}, "needed":{"log":2,"index":5,"time_ns":6}}]"#;
    frozen(serde_json::from_str::<Bookmark>(bookmark).unwrap(), &[2, 0, 1, 1, 2, 3, 4, 2, 5, 6]);
}

#[test]
fn keys_keep_their_order_and_their_group() {
    let (key, mut bytes) = (("a\0".to_owned(), -2_i16, 3_u16, (true, [9_u8; 2])), Vec::new());
    key.encode(&mut bytes);
    assert_eq!(bytes, [b'a', 0, 1, 0, 0, 0x7f, 0xfe, 0, 3, 1, 9, 9]);
    assert_eq!(Step::new().put(&key, &()).key(), key.0.key());
    assert_eq!(Query::get("ann").key(), "ann".to_owned().key());
    assert_eq!(put().key(), 7_u32.to_be_bytes());
}

#[test]
fn snapshots_and_stores_keep_their_bytes() -> lovebird::store::Result<()> {
    let (context, mut table, mut bytes) =
        (Context::for_test(9, SystemTime::UNIX_EPOCH), InMemory::default(), Vec::new());
    table.apply(&context, put());
    table.write(&mut bytes)?;
    assert_eq!(bytes, [&[1], ROW, &[0]].concat());
    frozen(table.query(&context, Query::get(&7)), &[&[1], ROW, &[0]].concat());

    let folder = tempfile::tempdir()?;
    let store = RedbStore::open(folder.path())?;
    let mut transaction = store.begin()?;
    InStore::<_, _, RedbStore>::default().apply(&mut transaction, &context, put())?;
    assert_eq!(RedbStore::get(&transaction, b"k\0\0\0\x07")?.unwrap(), ROW);
    assert_eq!(RedbStore::get(&transaction, b"v\0\0\0\0\0\0\0\x09\0\0")?.unwrap(), [0, 0, 0, 7]);
    Ok(())
}
