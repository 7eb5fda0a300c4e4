//! What the redb store promises beyond the conformance suite.

use std::cmp::Ordering;
use std::fs;
use std::io::{self, ErrorKind};

use lovebird::store::conformance::Subject;
use lovebird::store::{Result, Store};
use lovebird_redb::RedbStore;
use lovebird_redb::redb::{
    Database, Key, MultimapTableDefinition, ReadableMultimapTable, ReadableTable, ReadableTableMetadata,
    RepairSession, TableDefinition, TableError, TypeName, Value,
};
use lovebird_tests::harness::Cluster;
use serde_json::json;
use tempfile::{TempDir, tempdir};

use super::conformance::Redb;

const VALUE: &[u8] = b"a value that occurs once in the file";

fn with_one_row() -> Result<(TempDir, RedbStore)> {
    let folder = tempdir()?;
    let store = RedbStore::open(folder.path())?;
    let mut transaction = store.begin()?;
    Redb::set(&mut transaction, 7, Some(VALUE))?;
    RedbStore::put_note(&mut transaction, 1, b"note")?;
    store.commit(transaction)?;
    store.sync()?;
    Ok((folder, store))
}

fn image_of(store: &RedbStore) -> io::Result<Vec<u8>> {
    let mut image = Vec::new();
    store.export(store.view()?, &mut image).map(|()| image)
}

/// A type whose order only the service knows.
#[derive(Debug)]
struct Descending;

impl Value for Descending {
    type SelfType<'a> = i64;
    type AsBytes<'a> = [u8; 8];

    fn fixed_width() -> Option<usize> {
        Some(8)
    }

    fn from_bytes<'a>(data: &'a [u8]) -> i64
    where
        Self: 'a,
    {
        i64::from_bytes(data)
    }

    fn as_bytes<'a, 'b: 'a>(value: &'a i64) -> [u8; 8] {
        value.to_le_bytes()
    }

    fn type_name() -> TypeName {
        TypeName::new("Descending")
    }
}

impl Key for Descending {
    fn compare(left: &[u8], right: &[u8]) -> Ordering {
        i64::compare(right, left)
    }
}

#[test]
fn an_image_keeps_tables_of_any_types_with_their_order() -> Result<()> {
    const OWN: TableDefinition<Descending, Option<&str>> = TableDefinition::new("own");
    const PAIRS: TableDefinition<(i64, &str), ()> = TableDefinition::new("pairs");
    const TAGS: MultimapTableDefinition<&str, Descending> = MultimapTableDefinition::new("tags");
    const EMPTY: TableDefinition<(), Vec<String>> = TableDefinition::new("empty");
    let (_folder, store) = with_one_row()?;
    // Enough for several blocks, for trees of three levels, and for a tree of values under one key.
    let (numbers, text) = (-400..400, "x".repeat(400));
    let tag = |number: i64| number.max(300).to_string();
    let transaction = store.begin()?;
    {
        let (mut own, mut pairs) = (transaction.open_table(OWN)?, transaction.open_table(PAIRS)?);
        let mut tags = transaction.open_multimap_table(TAGS)?;
        for number in numbers.clone() {
            own.insert(number, Some(&*tag(number)))?;
            pairs.insert((number, &*text), ())?;
            tags.insert(&*tag(number), number)?;
        }
        transaction.open_table(EMPTY)?;
    }
    store.commit(transaction)?;

    let folder = tempdir()?;
    let mut copy = RedbStore::import(folder.path(), &mut &image_of(&store)?[..])?;
    copy.check()?;
    assert!(copy.view()?.open_table(EMPTY)?.is_empty()?);
    let transaction = copy.begin()?;
    let (own, pairs) = (transaction.open_table(OWN)?, transaction.open_table(PAIRS)?);
    let mut tags = transaction.open_multimap_table(TAGS)?;
    assert_eq!((own.first()?.unwrap().0.value(), tags.get("300")?.len()), (399, 701));
    for number in numbers {
        assert_eq!(own.get(number)?.unwrap().value(), Some(&*tag(number)));
        assert!(pairs.get((number, &*text))?.is_some() && tags.remove(&*tag(number), number)?);
    }
    assert!(tags.is_empty()?);
    Ok(())
}

#[test]
fn a_description_has_a_line_for_each_row() -> Result<()> {
    let ((_folder, store), mut text) = (with_one_row()?, Vec::new());
    RedbStore::describe(&store.view()?, &mut text)?;
    assert_eq!(String::from_utf8(text)?, "map[7] = \"a value that occurs once in the file\"\n");
    Ok(())
}

#[test]
fn a_damaged_image_is_refused() -> Result<()> {
    let image = image_of(&with_one_row()?.1)?;
    let refusal =
        |mut image: &[u8]| RedbStore::import(tempdir().unwrap().path(), &mut image).unwrap_err().kind();
    for place in [0, 20, 5000, image.len() - 30, image.len() - 20, image.len() - 1] {
        let mut flipped = image.clone();
        flipped[place] ^= 1;
        assert_eq!([refusal(&flipped), refusal(&image[..place])], [ErrorKind::InvalidData; 2], "at {place}");
    }
    assert_eq!(refusal(&image.repeat(2)), ErrorKind::InvalidData);
    Ok(())
}

#[test]
fn a_flipped_bit_in_a_value_reaches_neither_the_service_nor_an_image() -> Result<()> {
    let (folder, mut store) = with_one_row()?;
    let file = folder.path().join("state.redb");
    let mut bytes = fs::read(&file)?;
    let place = bytes.windows(VALUE.len()).position(|found| found == VALUE).unwrap();
    bytes[place] ^= 1;
    fs::write(file, bytes)?;
    // The check reads past the cache. From then on, everything fails.
    let errors = [store.check().err(), store.begin().err(), store.sync().err(), image_of(&store).err()];
    assert_eq!(errors.map(|error| error.unwrap().kind()), [ErrorKind::InvalidData; 4]);
    drop(store);
    let exported = RedbStore::open(folder.path()).and_then(|store| image_of(&store));
    assert_eq!(exported.err().unwrap().kind(), ErrorKind::InvalidData);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_service_cannot_hide_a_failed_read() -> Result<()> {
    let (folder, store) = with_one_row()?;
    // More than the cache holds.
    let (mut transaction, mut keys) = (store.begin()?, 0..300);
    keys.clone().try_for_each(|key| Redb::set(&mut transaction, key, Some(&vec![1; 66_000])))?;
    store.commit(transaction)?;
    store.sync()?;
    let (mut view, mut transaction) = (store.view()?, store.begin()?);
    fs::write(folder.path().join("state.checksums"), [])?;
    let error = keys.find_map(|key| Redb::get(&view, key).err()).unwrap();
    let errors = [
        RedbStore::failure_in(&error),
        RedbStore::end_query(&mut view).err(),
        RedbStore::end_call(&mut transaction).err(),
    ];
    assert_eq!(errors.map(|error| error.unwrap().kind()), [ErrorKind::InvalidData; 3]);
    Ok(())
}

#[test]
fn a_killed_store_needs_no_repair() -> Result<()> {
    let (folder, mut store) = with_one_row()?;
    let opens_at_once = || {
        let copy = folder.path().join("copy");
        fs::copy(folder.path().join("state.redb"), &copy).unwrap();
        Database::builder().set_repair_callback(RepairSession::abort).open(copy).is_ok()
    };
    assert!(opens_at_once(), "after a sync");
    store.check()?;
    assert!(opens_at_once(), "after a check");
    drop(store);
    let _store = RedbStore::open(folder.path())?;
    assert!(opens_at_once(), "after a start");
    assert!(
        RedbStore::open(folder.path()).is_err_and(|error| error.kind() != ErrorKind::InvalidData),
        "opened twice"
    );
    Ok(())
}

#[test]
fn a_service_cannot_reach_the_notes() -> Result<()> {
    let [notes, map] = ["lovebird.notes", "map"].map(TableDefinition::<u64, &[u8]>::new);
    let (_folder, store) = with_one_row()?;
    let (transaction, view) = (store.begin()?, store.view()?);
    for error in [
        transaction.open_table(notes).err(),
        transaction.delete_table(notes).err(),
        transaction.rename_table(notes, TableDefinition::<u64, &[u8]>::new("mine")).err(),
        transaction.rename_table(map, notes).err(),
        view.open_table(notes).err(),
    ] {
        assert!(matches!(error, Some(TableError::TableExists(_))), "{error:?}");
        assert!(RedbStore::failure_in(&error.unwrap().into()).is_none());
    }
    assert_eq!((transaction.list_tables()?.count(), view.list_tables()?.count()), (1, 1));
    Ok(())
}

#[test]
fn the_shop_of_the_guide_keeps_its_stock_through_a_kill() {
    let mut cluster = Cluster::of("shop", 1, &[]);
    let node = cluster.node(1);
    let http = node.http.clone();
    let post = |path: &str, body: serde_json::Value| {
        let reply = http.post(&format!("{path}?timeout_ms=30000"), body.to_string()).unwrap();
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.body
    };
    node.start();
    node.wait_for_readiness(200);
    for (command, count, reply) in [("Deliver", 5, json!(5)), ("Sell", 2, json!(3)), ("Sell", 4, json!(null))]
    {
        assert_eq!(post("/commands", json!({command: {"item": "tea", "count": count}}))["reply"], reply);
    }
    node.kill();
    node.start();
    node.wait_for_readiness(200);
    assert_eq!(post("/queries", json!("tea"))["answer"], 3);
}
