//! Format 5 adds plain and timed keys, the last numbers of expired names, and the file `receipts`. A directory in it opens whole.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use lovebird::clients::Key;
use lovebird::{Node, OnceKey, Operator, ProposeError};
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::RealNode;

use super::data::{pack, unpack};
use lovebird_tests::services::account::Account;

/// The log time of the fixture, in the year 2096. So its keys do not expire before that.
const NOW: Duration = Duration::from_secs(4_000_000_000);
const DAY: Duration = Duration::from_secs(86_400);

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-5")
}

fn machine(fee: u64) -> RealNode<Account> {
    RealNode::new("keys", move || Account::with_fee(fee))
}

/// Adds 1 with a plain key, and with a timed one. Returns the replies.
async fn add(node: &Node<Account>, text: &str) -> [u64; 2] {
    let add = async |key| node.client().with_timeout(LONG).propose_once(&key, 1).await.unwrap().reply;
    [
        add(OnceKey::plain_for(text, DAY * 9)).await,
        add(OnceKey::timed(text, UNIX_EPOCH + NOW + DAY * 9)).await,
    ]
}

#[tokio::test]
async fn the_keys_of_the_fixture_are_remembered() {
    let mut machine = machine(0);
    unpack(&fixture(), &machine.data());
    let (node, operator) = (machine.start().await, machine.operator());
    assert_eq!(
        [add(&node, "in the snapshot").await, add(&node, "in the log").await, add(&node, "new").await],
        [[1, 2], [5, 6], [7, 8]]
    );
    assert!(matches!(
        node.client().propose_as(&Key { name: "expired".to_owned(), number: 5 }, 1).await,
        Err(ProposeError::KeyTooOld)
    ));
    assert_eq!(
        node.client().propose_as(&Key { name: "expired".to_owned(), number: 6 }, 1).await.unwrap().reply,
        9
    );
    assert!(!reports_other_replies(&operator).await);
    machine.stop().await;
}

async fn reports_other_replies(operator: &Operator) -> bool {
    operator
        .reports()
        .await
        .remove(0)
        .1
        .is_ok_and(|report| report.troubles.concat().contains("other replies"))
}

#[tokio::test]
async fn the_receipts_of_the_fixture_show_a_changed_rule() {
    let mut machine = machine(1);
    unpack(&fixture(), &machine.data());
    machine.start().await;
    let operator = machine.operator();
    let waiting = async {
        while !reports_other_replies(&operator).await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, waiting).await.unwrap();
    machine.stop().await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture().exists(), "the fixture exists");
    let mut machine = machine(0);
    let (node, operator) = (machine.start().await, machine.operator());
    node.advance_log_time(NOW.as_nanos() as u64);
    add(&node, "in the snapshot").await;
    node.client().propose_as(&Key { name: "expired".to_owned(), number: 5 }, 1).await.unwrap();
    node.advance_log_time((NOW + DAY * 2).as_nanos() as u64);
    node.client().propose(1).await.unwrap();
    operator.take_snapshot().await.unwrap();
    add(&node, "in the log").await;
    machine.stop().await;
    pack(&machine.data(), &fixture());
}
