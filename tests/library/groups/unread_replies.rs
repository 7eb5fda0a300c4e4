//! A caller asks again and again, and never reads a reply. The node must count these replies, and refuse the caller in time.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use lovebird::NodeBuilder;
use lovebird::limits::Limits;
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::ports::transport::Question;
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{LONG, Sum};

use super::service::{Counts, count};
use super::support::{FIRST, NAME};

const HELD_BYTES: usize = 4 << 20;
const STATE_BYTES: usize = 200_000;

/// Kinds and flags of HTTP/2 frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const END_OR_ACKNOWLEDGE: u8 = 1;
const END_OF_HEADERS: u8 = 4;

/// An HTTP/2 client that has room for only `window` bytes of each reply. No library lets us be so rude.
struct Caller {
    socket: TcpStream,
    window: u8,
    stream: u32,
}

impl Caller {
    fn connect(address: &str, window: u8) -> Caller {
        let mut caller = Caller { socket: TcpStream::connect(address).unwrap(), window, stream: 1 };
        caller.socket.set_nodelay(true).unwrap();
        caller.socket.set_read_timeout(Some(LONG)).unwrap();
        caller.socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        caller.send(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, window]);
        caller
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, body: &[u8]) {
        let frame = [&(body.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), body];
        self.socket.write_all(&frame.concat()).unwrap();
    }

    /// Makes a call. Returns whether the node has begun to send a reply.
    fn is_answered(&mut self, method: &str, message: &[u8]) -> bool {
        let path = format!("/lovebird.v1.Clients/{method}");
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", &path),
            ("content-type", "application/grpc"),
        ];
        let literal = |(name, value): (&str, &str)| {
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
        };
        let stream = self.stream;
        self.stream += 2;
        self.send(HEADERS, END_OF_HEADERS, stream, &headers.map(literal).concat());
        self.send(DATA, END_OR_ACKNOWLEDGE, stream, &[&[0, 0, 0, 0, message.len() as u8], message].concat());
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).unwrap();
            let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.socket.read_exact(&mut body).unwrap();
            match (head[3], head[4] & END_OR_ACKNOWLEDGE != 0) {
                (SETTINGS, false) => self.send(SETTINGS, END_OR_ACKNOWLEDGE, 0, &[]),
                (PING, false) => self.send(PING, END_OR_ACKNOWLEDGE, 0, &body),
                (HEADERS, true) => return false,
                (HEADERS, false) if self.window == 0 => return true,
                (DATA, _) => return true,
                _ => {}
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unread_replies_count_towards_the_memory_of_their_connection() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let builder =
        NodeBuilder::new(Sum::default).groups(NAME, 1, Counts::new).cluster("shop").id(1).member(1, &address);
    let limits = Limits::default().with_held_bytes(HELD_BYTES);
    let node = builder.listen(&address).data_dir(folder.path()).limits(limits).start().await.unwrap();
    let client = node.groups::<Counts>(NAME).await.unwrap().with_timeout(LONG);
    let index = client.propose(count("k".repeat(STATE_BYTES))).await.unwrap().index;
    let question = Bincode::encode(&Question::State { index: Some(index) }).unwrap();
    // The protobuf fields `group` and `question`, and the field `with_replicas`.
    let (state, report) =
        ([&[0x10, FIRST as u8, 0x1a, question.len() as u8], &question[..]].concat(), [0x18, 1]);
    let calls = move || {
        // A slow replay sends reports of its progress, and those are small. So allow for twice the calls that fit.
        for (method, message, window, calls_max) in [
            ("History", &state[..], 1, 2 * HELD_BYTES / STATE_BYTES),
            ("Groups", &report, 0, HELD_BYTES >> 13),
        ] {
            let mut caller = Caller::connect(&address, window);
            let answered = (0..calls_max).take_while(|_| caller.is_answered(method, message)).count();
            assert!(0 < answered && answered < calls_max, "{answered} calls of {method} were answered");
        }
    };
    tokio::task::spawn_blocking(calls).await.unwrap();
    node.abort().await;
}
