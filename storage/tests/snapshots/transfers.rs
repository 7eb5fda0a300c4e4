//! Snapshot files received from another node.

use std::io::ErrorKind;

use lovebird_core::ports::snapshot_store::SnapshotId;
use lovebird_storage::{Compression, MemoryDisk};

use super::reference_encoder::{ReferenceFile, meta_of_group};
use super::support::{BOTH, MIB, content, files, latest, open, raw, read, receive, take};

#[test]
fn nodes_with_and_without_compression_exchange_snapshots() {
    for (from, to) in [(BOTH[0], BOTH[1]), (BOTH[1], BOTH[0])] {
        let (disk, other) = (MemoryDisk::new(), MemoryDisk::new());
        let content = content(5, 3 * MIB + 7);
        let sent = take(&*open(&disk, from), 5, &content).unwrap();
        let received = receive(&*open(&other, to), sent.id(), &raw(&*sent)).unwrap();
        assert!(received.id() == sent.id() && raw(&*received) == raw(&*sent));
        assert!(read(&*received).unwrap() == content);
        // After a restart, the received file must still be the same as the sent one.
        assert_eq!(open(&other, to).latest().unwrap().unwrap().id(), sent.id());
    }
}

#[test]
fn replaced_transfer_does_not_overwrite_the_new_one() {
    let disk = MemoryDisk::new();
    let sent = take(&*open(&disk, Compression::Off), 5, &content(5, MIB)).unwrap();
    let other = MemoryDisk::new();
    let store = open(&other, Compression::Off);
    let mut old = store.receive(sent.id()).unwrap();
    old.write(&sent.read_raw(0, 5000).unwrap()).unwrap();
    // The peer sends the same file again on a new stream. The node has not noticed yet that the first stream is broken.
    let mut new = store.receive(sent.id()).unwrap();
    assert_eq!(new.offset(), 0);
    new.write(&sent.read_raw(0, 100).unwrap()).unwrap();
    drop(new);
    drop(old);
    assert_eq!(store.receive(sent.id()).unwrap().offset(), 100);
    let length = sent.id().length as usize;
    let mut receiver = store.receive(sent.id()).unwrap();
    let offset = receiver.offset();
    receiver.write(&sent.read_raw(offset, length).unwrap()).unwrap();
    assert!(receiver.write(&[0]).is_err(), "a file must not be longer than announced");
}

#[test]
fn unfinished_transfer_is_removed_when_there_is_a_newer_snapshot() {
    let sent = take(&*open(&MemoryDisk::new(), Compression::Off), 5, &content(5, MIB)).unwrap();
    let disk = MemoryDisk::new();
    let store = open(&disk, Compression::Off);
    let mut receiver = store.receive(sent.id()).unwrap();
    receiver.write(&sent.read_raw(0, 5000).unwrap()).unwrap();
    drop(receiver);
    take(&*store, 4, b"older").unwrap();
    assert_eq!(files(&disk).len(), 2, "the transfer may still continue");
    take(&*store, 6, b"newer").unwrap();
    let left = files(&disk);
    assert!(left.iter().all(|path| path.extension().is_some_and(|end| end == "snapshot")), "{left:?}");
}

#[test]
fn unfinished_transfer_gives_way_to_a_stream() {
    let sent = take(&*open(&MemoryDisk::new(), Compression::Off), 5, &content(5, MIB)).unwrap();
    let disk = MemoryDisk::new();
    let store = open(&disk, Compression::Off);
    store.receive(sent.id()).unwrap().write(&sent.read_raw(0, 5000).unwrap()).unwrap();
    assert_eq!(files(&disk).len(), 1);
    store.discard_interrupted();
    assert!(files(&disk).is_empty());
}

/// The store must refuse a received file if it is not a snapshot of this group, or if this build cannot read it. Such a file must not get a
/// final name.
#[test]
fn invalid_file_from_a_peer_is_refused() {
    for compression in BOTH {
        let whole = ReferenceFile::of(compression, &content(1, 1000));
        let mut newer = whole.clone();
        newer.version = 3;
        let mut strange = whole.clone();
        strange.meta = meta_of_group(7);
        // The header and the footer are right. So the store finds the error only if it reads the whole file.
        let mut lying = whole.encode();
        lying[whole.header().len() + 20] ^= 1;
        let table = [
            (newer.encode(), ErrorKind::Unsupported, "upgrade this node"),
            (lying, ErrorKind::InvalidData, "does not match its checksum"),
            (strange.encode(), ErrorKind::InvalidData, "of group 7 was sent to group 0"),
            (
                b"LBIRDSNOW and so on, for more than a footer".to_vec(),
                ErrorKind::InvalidData,
                "not a snapshot file",
            ),
        ];
        for (bytes, kind, words) in table {
            let disk = MemoryDisk::new();
            let store = open(&disk, compression);
            let checksum = ReferenceFile::checksum_of(&bytes);
            let id = SnapshotId { last: whole.last(), length: bytes.len() as u64, checksum };
            let error = receive(&*store, id, &bytes).err().unwrap();
            assert_eq!(error.kind(), kind, "{error}");
            assert!(error.to_string().contains(words), "{error}");
            assert_eq!(latest(&*store), None);
            assert!(super::support::files(&disk).is_empty());
        }
    }
}
