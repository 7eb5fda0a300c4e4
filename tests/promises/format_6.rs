//! Format 6 adds self-describing values, and keys that are bound to a request. A directory in it opens whole, even with a further field.

use std::path::{Path, PathBuf};

use lovebird::{OnceKey, Read};
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::RealNode;
use serde_json::json;

use super::data::{pack, unpack};
use crate::encodings::everyday::{QUERY, create, hold, metadata};
use crate::encodings::seats::{First, Seats, Second};

/// The log time of the fixture, in the year 2096. So nothing expires before that.
const NOW_NS: u64 = 4_000_000_000_000_000_000;

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-6")
}

fn key(seat: u32) -> OnceKey {
    OnceKey::plain(seat.to_string()).for_request("request")
}

#[tokio::test]
async fn the_values_and_keys_of_the_fixture_are_read() {
    let mut machine = RealNode::new("seats", Seats::<Second>::default);
    unpack(&fixture(), &machine.data());
    let client = machine.start().await.client().with_timeout(LONG);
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
    machine.stop().await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture().exists(), "the fixture exists");
    let mut machine = RealNode::new("seats", Seats::<First>::default);
    let node = machine.start().await;
    let client = node.client().with_timeout(LONG);
    node.advance_log_time(NOW_NS);
    client.propose(create(metadata())).await.unwrap();
    client.propose_once(&key(2), hold(2)).await.unwrap();
    machine.operator().take_snapshot().await.unwrap();
    client.propose_once(&key(3), hold(3)).await.unwrap();
    machine.stop().await;
    pack(&machine.data(), &fixture());
}
