//! The requests of a member of the consumer group `g`.

use super::{Consumer, text};

const OFFSET_COMMIT: u8 = 8;
const FIND_COORDINATOR: u8 = 10;
const JOIN_GROUP: u8 = 11;
const HEARTBEAT: u8 = 12;
const LEAVE_GROUP: u8 = 13;
const SYNC_GROUP: u8 = 14;

pub const NOT_COORDINATOR: u8 = 16;
pub const ILLEGAL_GENERATION: u8 = 22;

/// What [`join`] assigns. It is not valid as a text.
pub const ASSIGNMENT: &[u8] = &[0, 0x7f, 0x80, 0xff];

fn int(value: i32) -> Vec<u8> {
    value.to_be_bytes().into()
}

/// Sends a request about the group `g`, and returns the body of the response.
async fn ask(port: &mut Consumer, key: u8, version: u8, fields: &[Vec<u8>]) -> Vec<u8> {
    port.exchange(key, version, &[text("g"), fields.concat()].concat()).await.into()
}

/// Forms this generation with one member. Returns the member's id.
pub async fn join(port: &mut Consumer, member: &str, generation: i32) -> String {
    let fields = [int(600_000), text(member), text("consumer"), int(1), text("range"), int(0)];
    let joined = ask(port, JOIN_GROUP, 0, &fields).await;
    let expected = [vec![0, 0], int(generation), text("range")].concat();
    let leader = joined.strip_prefix(&expected[..]).unwrap();
    let id = String::from_utf8(leader[2..][..usize::from(leader[1])].to_vec()).unwrap();
    let fields =
        [int(generation), text(&id), int(1), text(&id), int(ASSIGNMENT.len() as i32), ASSIGNMENT.into()];
    assert_eq!(ask(port, SYNC_GROUP, 0, &fields).await[..2], [0; 2]);
    id
}

pub async fn heartbeat(port: &mut Consumer, member: &str, generation: i32) -> u8 {
    ask(port, HEARTBEAT, 0, &[int(generation), text(member)]).await[1]
}

pub async fn leave(port: &mut Consumer, member: &str) {
    assert_eq!(ask(port, LEAVE_GROUP, 0, &[text(member)]).await, [0; 2]);
}

pub async fn commit(port: &mut Consumer, member: &str, generation: i32, offset: i64) -> u8 {
    let partition = [int(0), offset.to_be_bytes().to_vec(), text("")].concat();
    let fields = [int(generation), text(member), int(1), text(port.topic), int(1), partition];
    ask(port, OFFSET_COMMIT, 5, &fields).await.pop().unwrap()
}

pub async fn assignment(port: &mut Consumer, member: &str, generation: i32) -> Vec<u8> {
    ask(port, SYNC_GROUP, 0, &[int(generation), text(member), int(0)]).await.split_off(6)
}

pub async fn coordinator(port: &mut Consumer) -> u64 {
    let found = ask(port, FIND_COORDINATOR, 0, &[]).await;
    assert_eq!(found[..2], [0; 2]);
    u32::from_be_bytes(found[2..6].try_into().unwrap()).into()
}
