//! Format 6 adds self-describing values, and keys that are bound to a request. A directory in it opens whole, even with a further field.

use std::path::{Path, PathBuf};

use lovebird::{Node, NodeBuilder, OnceKey, Operator, Read, operate};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::LONG;
use serde_json::json;

use super::data::{pack, unpack};
use crate::encodings::everyday::{QUERY, create, hold, metadata};
use crate::encodings::seats::{Fields, First, Seats, Second};

/// The log time of the fixture, in the year 2096. So nothing expires before that.
const NOW_NS: u64 = 4_000_000_000_000_000_000;

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-6")
}

async fn start<More: Fields>(data: &Path) -> (Node<Seats<More>>, Operator) {
    let address = ports::free_address();
    let builder =
        NodeBuilder::new(Seats::default).cluster("seats").id(1).member(1, &address).listen(&address);
    (builder.data_dir(data).start().await.unwrap(), operate([address]))
}

fn key(seat: u32) -> OnceKey {
    OnceKey::plain(seat.to_string()).for_request("request")
}

#[tokio::test]
async fn the_values_and_keys_of_the_fixture_are_read() {
    let data = tempfile::tempdir().unwrap();
    unpack(&fixture(), data.path());
    let (node, _) = start::<Second>(data.path()).await;
    let client = node.client().with_timeout(LONG);
    let mut expected = json!({ "price": "12.50", "metadata": metadata(), "held": {}, "note": "" });
    for seat in [2, 3] {
        let done = client.propose_once(&key(seat), hold(seat)).await.unwrap();
        assert_eq!(done.index, u64::from(seat));
        expected["held"][seat.to_string()] = json!(done.reply)["until"].take();
        assert_eq!(
            client.propose_once(&key(seat).for_request("other"), hold(9)).await.err().unwrap().http_status(),
            422
        );
    }
    assert_eq!(json!(client.query(QUERY, Read::Linearizable).await.unwrap().answer), expected);
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture().exists(), "the fixture exists");
    let data = tempfile::tempdir().unwrap();
    let (node, operator) = start::<First>(data.path()).await;
    let client = node.client().with_timeout(LONG);
    node.advance_log_time(NOW_NS);
    client.propose(create(metadata())).await.unwrap();
    client.propose_once(&key(2), hold(2)).await.unwrap();
    operator.take_snapshot().await.unwrap();
    client.propose_once(&key(3), hold(3)).await.unwrap();
    node.shutdown().await;
    pack(data.path(), &fixture());
}
