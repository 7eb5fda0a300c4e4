//! A minimal client, so that a test decides each field. `tests/python/kafka_clients` checks the bytes with Kafka's real clients.

pub mod member;

use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

pub struct Consumer {
    pub stream: DuplexStream,
    pub topic: &'static str,
    pub wait_ms: i32,
    pub bytes_min: i32,
    pub bytes_max: i32,
}

#[derive(Debug, Default)]
pub struct Fetched {
    pub code: i16,
    pub end: i64,
    /// The offset after the last batch.
    pub next: Option<i64>,
    pub bytes: usize,
    pub offsets: Vec<i64>,
    pub values: Vec<String>,
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as i16).to_be_bytes(), text.as_bytes()].concat()
}

fn varint(bytes: &mut Bytes) -> i64 {
    let digits = bytes.split_to(1 + bytes.iter().position(|byte| *byte < 0x80).unwrap());
    let zigzag = digits.iter().rev().fold(0, |value, byte| value << 7 | i64::from(byte & 0x7f));
    (zigzag >> 1) ^ -(zigzag & 1)
}

impl Consumer {
    pub async fn send(&mut self, key: u8, version: u8, body: &[u8]) {
        self.stream.write_u32(10 + body.len() as u32).await.unwrap();
        self.stream.write_all(&[&[0, key, 0, version, 0, 0, 0, 0, 0, 0], body].concat()).await.unwrap();
    }

    /// `each` has the fields for the partitions from 0 on. Returns the response from its first partition on.
    async fn call(&mut self, (key, version): (u8, u8), mut body: Vec<u8>, each: &[Vec<u8>]) -> Bytes {
        body.put_i32(1);
        body.extend(text(self.topic));
        body.put_i32(each.len() as i32);
        for (number, fields) in (0..).zip(each) {
            body.put_i32(number);
            body.extend(fields);
        }
        self.exchange(key, version, &body).await.split_off(14 + self.topic.len())
    }

    /// Returns the body of the response.
    async fn exchange(&mut self, key: u8, version: u8, body: &[u8]) -> Bytes {
        self.send(key, version, body).await;
        let mut response = vec![0; self.stream.read_u32().await.unwrap() as usize];
        self.stream.read_exact(&mut response).await.unwrap();
        Bytes::from(response).split_off(4)
    }

    /// The ids of the brokers in the metadata.
    pub async fn brokers(&mut self) -> Vec<u64> {
        let mut response = self.exchange(3, 0, &[0; 4]).await;
        let mut ids = Vec::new();
        for _ in 0..response.get_u32() {
            ids.push(response.get_u32().into());
            let host_bytes = response.get_u16();
            response.advance(usize::from(host_bytes) + 4);
        }
        ids
    }

    pub async fn fetch(&mut self, offset: i64) -> Fetched {
        self.fetch_all(&[offset]).await.remove(0)
    }

    pub async fn fetch_all(&mut self, offsets: &[i64]) -> Vec<Fetched> {
        let mut body = [-1, self.wait_ms, self.bytes_min, self.bytes_max].map(i32::to_be_bytes).concat();
        body.push(0);
        let each = offsets.iter().map(|offset| [&offset.to_be_bytes()[..], &i32::MAX.to_be_bytes()].concat());
        let mut response = self.call((1, 4), body, &Vec::from_iter(each)).await;
        offsets.iter().map(|_| Fetched::take(&mut response)).collect()
    }

    pub async fn seek(&mut self, time_ms: i64) -> i64 {
        self.call((2, 2), vec![0; 5], &[time_ms.to_be_bytes().into()]).await.split_off(14).get_i64()
    }

    /// Commits an offset for the first partitions. Returns the error code.
    pub async fn commit(&mut self, id: &str, partitions: usize, offset: i64, metadata: &str) -> i16 {
        let each = vec![[offset.to_be_bytes().into(), text(metadata)].concat(); partitions];
        self.call((8, 5), [text(id), vec![0; 6]].concat(), &each).await.split_off(4).get_i16()
    }

    pub async fn committed(&mut self, id: &str) -> i64 {
        self.all_committed(id, 1).await[0]
    }

    /// The offsets of the first partitions.
    pub async fn all_committed(&mut self, id: &str, partitions: usize) -> Vec<i64> {
        let mut response = self.call((9, 3), text(id), &vec![Vec::new(); partitions]).await;
        let take = |_| {
            let (_number, offset, metadata_bytes) =
                (response.get_i32(), response.get_i64(), response.get_i16());
            response.advance(metadata_bytes.max(0) as usize + 2);
            offset
        };
        (0..partitions).map(take).collect()
    }
}

impl Fetched {
    fn take(response: &mut Bytes) -> Fetched {
        let (_number, code, end) = (response.get_i32(), response.get_i16(), response.get_i64());
        let (_stable, _aborted, bytes) =
            (response.get_i64(), response.get_i32(), response.get_u32() as usize);
        let (mut fetched, mut batches) =
            (Fetched { code, end, bytes, ..Fetched::default() }, response.split_to(bytes));
        while !batches.is_empty() {
            let (first, length) = (batches.get_i64(), batches.get_u32());
            let mut batch = batches.split_to(length as usize).split_off(9);
            let is_control = batch.get_i16() & 0x20 != 0;
            fetched.next = Some(first + i64::from(batch.get_i32()) + 1);
            batch.advance(34);
            while !batch.is_empty() && !is_control {
                let [_length, _attributes, _time, delta, key] = [(); 5].map(|()| varint(&mut batch));
                batch.advance(key.max(0) as usize);
                let length = varint(&mut batch).max(0) as usize;
                fetched.offsets.push(first + delta);
                fetched.values.push(String::from_utf8(batch.split_to(length).into()).unwrap());
                batch.advance(1);
            }
        }
        fetched
    }
}
