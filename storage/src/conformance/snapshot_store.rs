//! Tests for [`SnapshotStore`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;

use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::{ClusterId, Membership, RaftId};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotStore};

use super::Open;

type Test = fn(Open<dyn SnapshotStore>);

pub(super) const TESTS: &[Test] = &[
    nothing_is_visible_before_finish,
    content_of_any_length_comes_back,
    latest_snapshot_survives_reopening,
    file_stays_readable_when_newer_ones_have_replaced_it,
    closed_store_refuses_calls_and_can_be_reopened,
];

/// Creates metadata. If `raft_index` is odd, the metadata says that the first byte of the content is session data.
fn meta(raft_index: u64) -> SnapshotMeta {
    let member = RaftId::new(4, 77);
    SnapshotMeta {
        cluster: ClusterId(5),
        group: 0,
        last: (2, raft_index),
        numbering: FenceState { last_index: raft_index * 10, ..FenceState::default() },
        membership_at: Some((1, 0)),
        membership: Membership {
            voters: vec![BTreeSet::from([member])],
            members: BTreeMap::from([(member, "127.0.0.1:1".to_owned())]),
            ..Membership::default()
        },
        sessions_bytes: raft_index % 2,
        version_entry: VersionEntry::default(),
    }
}

fn content(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 31 / 7) as u8).collect()
}

fn take(store: &dyn SnapshotStore, raft_index: u64, bytes: usize) -> Arc<dyn SnapshotFile> {
    let mut writer = store.create(&meta(raft_index)).expect("create");
    writer.write_all(&content(bytes)).expect("write");
    writer.finish().expect("finish")
}

fn read(file: &dyn SnapshotFile) -> Vec<u8> {
    let mut bytes = Vec::new();
    file.open().expect("open").read_to_end(&mut bytes).expect("read");
    bytes
}

fn raw(file: &dyn SnapshotFile) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let part = file.read_raw(bytes.len() as u64, 300_000).expect("read raw");
        if part.is_empty() {
            assert_eq!(bytes.len() as u64, file.id().length);
            return bytes;
        }
        bytes.extend_from_slice(&part);
    }
}

fn nothing_is_visible_before_finish(mut open: Open<dyn SnapshotStore>) {
    let store = open();
    assert!(store.latest().expect("latest").is_none());
    let mut writer = store.create(&meta(1)).expect("create");
    writer.write_all(&content(3_000_000)).expect("write");
    assert!(store.latest().expect("latest").is_none());
    drop(writer);
    drop(store);
    assert!(open().latest().expect("latest").is_none());
}

fn content_of_any_length_comes_back(mut open: Open<dyn SnapshotStore>) {
    let store = open();
    for (raft_index, bytes) in
        [0, 1, (1 << 20) - 1, 1 << 20, (1 << 20) + 1, 5_000_000].into_iter().enumerate()
    {
        let file = take(&*store, raft_index as u64, bytes);
        assert!(read(&*file) == content(bytes), "{bytes} bytes did not come back");
        assert_eq!(file.meta(), &meta(raft_index as u64));
        assert_eq!(file.id().last, file.meta().last_entry());
    }
}

fn latest_snapshot_survives_reopening(mut open: Open<dyn SnapshotStore>) {
    let store = open();
    for raft_index in [3, 4, 9, 11] {
        take(&*store, raft_index, 100 + raft_index as usize);
    }
    take(&*store, 10, 5);
    let id = store.latest().expect("latest").expect("there are some").id();
    assert_eq!(id.last.raft_index, 11);
    drop(store);
    let latest = open().latest().expect("latest").expect("there are some");
    assert_eq!(latest.id(), id);
    assert_eq!(read(&*latest), content(111));
}

fn file_stays_readable_when_newer_ones_have_replaced_it(mut open: Open<dyn SnapshotStore>) {
    let store = open();
    let old = take(&*store, 1, 2_500_000);
    let mut reading = old.open().expect("open");
    let mut first = [0; 1000];
    reading.read_exact(&mut first).expect("read");
    for raft_index in 2..6 {
        take(&*store, raft_index, 10);
    }
    let mut rest = Vec::new();
    reading.read_to_end(&mut rest).expect("read");
    assert!([&first[..], &rest].concat() == content(2_500_000));
    raw(&*old);
}

fn closed_store_refuses_calls_and_can_be_reopened(mut open: Open<dyn SnapshotStore>) {
    let closed = open();
    let old = take(&*closed, 1, 3_000_000);
    let begin = || {
        let mut writer = closed.create(&meta(9)).expect("create");
        writer.write_all(&content(2_500_000)).expect("write");
        writer
    };
    let (mut writing, finishing, dropped) = (begin(), begin(), begin());
    let mut receiving = closed.receive(old.id()).expect("receive");
    receiving.write(&raw(&*old)[..1000]).expect("write");
    closed.close();
    closed.close();

    let next = open();
    assert_eq!(next.latest().expect("latest").expect("the finished one").id(), old.id());
    let mut writer = next.create(&meta(2)).expect("create");
    writer.write_all(&content(2_500_000)).expect("write");
    writing.write_all(&content(2_500_000)).expect_err("a closed store is written to");
    drop((writing, dropped));
    assert!(finishing.finish().is_err(), "a closed store finishes a snapshot");
    receiving.write(&[1]).expect_err("a closed store receives");
    drop(receiving);
    assert!(
        closed.create(&meta(9)).is_err() && closed.receive(old.id()).is_err() && closed.latest().is_err()
    );
    drop(closed);
    writer.finish().expect("finish");
    assert!(read(&*old) == content(3_000_000), "an open file stays readable");
    drop(next);
    let latest = open().latest().expect("latest").expect("the newest");
    assert!(latest.meta() == &meta(2) && read(&*latest) == content(2_500_000));
}

pub(super) fn snapshot_is_transferred_between_stores(
    mut from: Open<dyn SnapshotStore>,
    mut to: Open<dyn SnapshotStore>,
) {
    let (from, to) = (from(), to());
    let sent = take(&*from, 7, 3_000_000);
    let bytes = raw(&*sent);
    // Interrupt the transfer after a third of the file. Calculate this third from the size of the file. The size of the content can be
    // different, because each store has its own file format.
    let third = bytes.len() / 3;

    let mut receiver = to.receive(sent.id()).expect("receive");
    assert_eq!(receiver.offset(), 0);
    receiver.write(&bytes[..third]).expect("write");
    drop(receiver);
    let mut receiver = to.receive(sent.id()).expect("receive");
    assert_eq!(receiver.offset(), third as u64, "the transfer goes on where it was interrupted");
    for part in bytes[third..].chunks(77_777) {
        receiver.write(part).expect("write");
    }
    let unfinished = receiver.read_back().expect("read back");
    assert!(unfinished.meta() == sent.meta() && read(&*unfinished) == content(3_000_000));
    assert!(to.latest().expect("latest").is_none(), "nothing is visible before it is finished");
    let received = receiver.finish().expect("finish");
    assert_eq!((received.id(), received.meta()), (sent.id(), sent.meta()));
    assert!(raw(&*received) == bytes && read(&*received) == content(3_000_000));
    assert_eq!(to.latest().expect("latest").expect("received").id(), sent.id());

    damaged_transfer_is_dropped(&*to, &*take(&*from, 8, 2_000_000));
}

fn damaged_transfer_is_dropped(to: &dyn SnapshotStore, sent: &dyn SnapshotFile) {
    let bytes = raw(sent);
    for at in [3, 20, 100, bytes.len() / 2, bytes.len() - 30, bytes.len() - 1] {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        let mut receiver = to.receive(sent.id()).expect("receive");
        assert_eq!(receiver.offset(), 0, "what was damaged is not kept");
        receiver.write(&damaged).expect("write");
        let error = receiver
            .finish()
            .err()
            .unwrap_or_else(|| panic!("byte {at} was damaged, but the file was accepted"));
        assert_eq!(error.kind(), ErrorKind::InvalidData, "byte {at}: {error}");
    }
    let mut receiver = to.receive(sent.id()).expect("receive");
    receiver.write(&bytes[..bytes.len() - 1]).expect("write");
    let error = receiver.finish().err().expect("a byte is missing");
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    let mut receiver = to.receive(sent.id()).expect("receive");
    receiver.write(&vec![0; bytes.len()]).expect("write");
    let error = receiver.read_back().err().expect("all bytes are wrong");
    drop(receiver);
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert_eq!(to.latest().expect("latest").expect("the one before").meta().last.1, 7);

    // When the transfer of another file begins, the store discards the received part of the first file.
    let mut receiver = to.receive(sent.id()).expect("receive");
    receiver.write(&bytes[..100]).expect("write");
    drop(receiver);
    let other =
        lovebird_core::ports::snapshot_store::SnapshotId { checksum: !sent.id().checksum, ..sent.id() };
    drop(to.receive(other).expect("receive"));
    assert_eq!(to.receive(sent.id()).expect("receive").offset(), 0);
}
