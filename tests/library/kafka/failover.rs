//! A consumer group whose coordinator is cut off.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_kafka::Offsets;
use lovebird_tests::in_memory::ALL;
use lovebird_tests::kafka::Consumer;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use super::{NAME, connect, lines, nodes};
use crate::groups::support::Groups;

const OFFSET_COMMIT: u8 = 8;
const JOIN_GROUP: u8 = 11;
const HEARTBEAT: u8 = 12;
const SYNC_GROUP: u8 = 14;

const NOT_COORDINATOR: u8 = 16;
const ILLEGAL_GENERATION: u8 = 22;

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as i16).to_be_bytes(), text.as_bytes()].concat()
}

fn int(value: i32) -> Vec<u8> {
    value.to_be_bytes().into()
}

/// Sends a request about the group `g`, and returns the body of the response.
async fn ask(port: &mut Consumer, key: u8, version: u8, fields: &[Vec<u8>]) -> Vec<u8> {
    port.send(key, version, &[text("g"), fields.concat()].concat()).await;
    let mut response = vec![0; port.stream.read_u32().await.unwrap() as usize];
    port.stream.read_exact(&mut response).await.unwrap();
    response.split_off(4)
}

/// Forms this generation with one member. Returns the member's id.
async fn join(port: &mut Consumer, member: &str, generation: i32) -> String {
    let fields = [int(600_000), text(member), text("consumer"), int(1), text("range"), int(0)];
    let joined = ask(port, JOIN_GROUP, 0, &fields).await;
    let expected = [vec![0, 0], int(generation), text("range")].concat();
    let leader = joined.strip_prefix(&expected[..]).unwrap();
    let id = String::from_utf8(leader[2..][..usize::from(leader[1])].to_vec()).unwrap();
    assert_eq!(ask(port, SYNC_GROUP, 0, &[int(generation), text(&id), int(0)]).await, [0; 6]);
    id
}

async fn heartbeat(port: &mut Consumer, member: &str, generation: i32) -> u8 {
    ask(port, HEARTBEAT, 0, &[int(generation), text(member)]).await[1]
}

async fn commit(port: &mut Consumer, member: &str, generation: i32, offset: i64) -> u8 {
    let partition = [int(0), offset.to_be_bytes().to_vec(), text("")].concat();
    let fields = [int(generation), text(member), int(1), text(NAME), int(1), partition];
    ask(port, OFFSET_COMMIT, 5, &fields).await.pop().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_member_continues_at_the_next_coordinator_and_the_deposed_one_accepts_nothing() {
    let cluster = nodes(3, 1).with_groups(Offsets::NAME, 1, |_| Offsets::default()).in_place().await;
    let mut ports = BTreeMap::from(ALL.map(|node| (node, connect(&cluster, node, lines()))));
    let deposed = cluster.group_leader(Offsets::NAME, 0).await;
    let mut old = ports.remove(&deposed).unwrap();
    let member = join(&mut old, "", 1).await;
    assert_eq!(commit(&mut old, &member, 1, 0).await, 0);

    cluster.isolate(deposed);
    assert_eq!(heartbeat(&mut old, &member, 1).await, NOT_COORDINATOR);
    let mut successors = Vec::new();
    for mut port in ports.into_values() {
        // The look-up waits for the election.
        assert_eq!(port.committed("g").await, 0);
        if heartbeat(&mut port, &member, 1).await == 0 {
            successors.push(port);
        }
    }
    let [new] = &mut successors[..] else { panic!("{} nodes coordinate", successors.len()) };
    assert_eq!(commit(new, &member, 1, 1).await, 0);

    join(new, &member, 2).await;
    assert_eq!(commit(new, &member, 1, 0).await, ILLEGAL_GENERATION);
    assert_eq!(commit(&mut old, &member, 1, 0).await, NOT_COORDINATOR);
    cluster.rejoin(deposed);
    sleep(Duration::from_secs(3)).await;
    assert_ne!(commit(&mut old, &member, 1, 0).await, 0);
    assert_eq!(new.committed("g").await, 1);
}
