//! Tests of the binary format: data can be read back, damage is detected, and the format never changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::{
    BODY_BYTES_MAX, Entry, EntryError, EntryKind, HEADER_BYTES, Header, decode_entries, encode_entries,
};
use lovebird_core::format::fence::{Fence, FenceState, Token};
use lovebird_core::format::identity::{ClusterId, Membership, RaftId};
use lovebird_core::format::record::{
    Number, PAYLOAD_BYTES_MAX, RECORD_HEADER_BYTES, Record, RecordError, SEQUENCE_MAX, check_batch,
    push_record, records,
};
use lovebird_core::format::versions::{VersionEntry, Versions};
use lovebird_core::ports::snapshot_store::SnapshotMeta;
use lovebird_core::session::{Opening, Order};
use proptest::collection::vec;
use proptest::prelude::*;

/// For each kind of entry: its name, its bytes from a file, and the decoded entry. Another program created these files from the table in
/// the documentation of `entry`. The files never change: a new version of the format gets its own files.
fn fixtures() -> [(&'static str, &'static [u8], Entry); 9] {
    let token = Token { node: 2, incarnation: 0x0123_4567_89ab_cdef, counter: (7 << 32) | 5 };
    let ids = [RaftId::new(1, 0x1111_1111_1111_1111), RaftId::new(2, token.incarnation), RaftId::new(3, 250)];
    let membership = Membership {
        voters: vec![BTreeSet::from(ids)],
        members: BTreeMap::from(ids.map(|id| (id, format!("127.0.0.1:{}", 7000 + id.node)))),
        ..Membership::default()
    };

    let mut blank = Entry::new(EntryKind::Blank, Bytes::new());
    blank.header = Header { term: 3, raft_index: 16, ..blank.header };
    let mut members = Entry::new(EntryKind::Membership, Bincode::encode(&membership).unwrap().into());
    members.header.codec = Bincode::ID;
    let mut barrier = Entry::new(EntryKind::Barrier, Bytes::new());
    barrier.header = Header {
        term: 3,
        raft_index: 17,
        time: 1_700_000_000_123_456_789,
        fence: Fence { token, position: 0 },
        ..barrier.header
    };
    let all_bytes: Vec<u8> = (0..=255).collect();
    let none = Number::NONE;
    let batch = |kind, position, (first_index, record_count), batch: &[(Number, &[u8])]| {
        let entry = Entry::new(kind, batch_of(batch));
        let header = Header {
            codec: Bincode::ID,
            group: 9,
            term: 3,
            raft_index: 17 + position,
            first_index,
            record_count,
            time: 1_700_000_000_123_456_789 + position,
            fence: Fence { token, position },
            ..entry.header
        };
        Entry { header, ..entry }
    };
    let commands: [(_, &[u8]); 3] = [(none, b"x+=5"), (none, b""), (none, &all_bytes)];
    let outcomes: [(_, &[u8]); 4] = [
        (number(7, 1, 0), b"x=5"),
        (none, b"y=1"),
        (number(0x0102_0304_0506_0708, 300, 299), &all_bytes),
        (number(7, SEQUENCE_MAX, u16::MAX), b""),
    ];
    let openings: [(_, &[u8]); 2] =
        [(none, b"\0\x01\0"), (none, b"\x09T\xc3\xa4ubchen\xfc\0\x5c\x26\x05\x01")];
    let commands = batch(EntryKind::Commands, 1, (1205, 3), &commands);
    let outcomes = batch(EntryKind::Outcomes, 2, (1208, 4), &outcomes);
    let sessions = batch(EntryKind::Sessions, 3, (0, 0), &openings);
    let version = |position, library, hold| {
        let versions = Versions { library, service: 300 };
        let body = VersionEntry { versions, cluster_key: 0x0102_0304_0506_0708, hold }.encode();
        let entry = Entry::new(EntryKind::Version, body.into());
        let Header { body_bytes, body_crc, .. } = entry.header;
        let header = batch(EntryKind::Version, position, (0, 0), &[]).header;
        Entry { header: Header { body_bytes, body_crc, ..header }, ..entry }
    };
    let wake = batch(EntryKind::Wake, 6, (1212, 1), &[(none, &[])]);
    [
        ("blank", include_bytes!("fixtures/blank.bin"), blank),
        ("membership", include_bytes!("fixtures/membership.bin"), members),
        ("barrier", include_bytes!("fixtures/barrier.bin"), barrier),
        ("commands", include_bytes!("fixtures/commands.bin"), commands),
        ("outcomes", include_bytes!("fixtures/outcomes.bin"), outcomes),
        ("sessions", include_bytes!("fixtures/sessions.bin"), sessions),
        ("version", include_bytes!("fixtures/version.bin"), version(4, 1, None)),
        ("hold", include_bytes!("fixtures/version-hold.bin"), version(5, 2, Some(301))),
        ("wake", include_bytes!("fixtures/wake.bin"), wake),
    ]
}

fn number(session: u64, sequence: u64, window: u16) -> Number {
    Number { session, sequence, window }
}

fn batch_of(records: &[(Number, &[u8])]) -> Bytes {
    let mut batch = BytesMut::new();
    for (number, payload) in records {
        push_record(&mut batch, *number, payload);
    }
    batch.freeze()
}

fn encoded(entry: &Entry) -> Bytes {
    let mut bytes = BytesMut::new();
    entry.encode(&mut bytes);
    bytes.freeze()
}

/// Sets the last four bytes of a header to the CRC of all bytes before them.
fn with_crc(mut header: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c(&header[..HEADER_BYTES - 4]);
    header[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    header
}

#[test]
fn entries_of_every_kind_match_the_frozen_bytes() {
    for (name, frozen, entry) in fixtures() {
        assert_eq!(encoded(&entry), frozen, "the encoding of {name} entries has changed");
        let mut bytes = Bytes::from_static(frozen);
        assert_eq!(Entry::decode(&mut bytes).unwrap(), entry, "the decoding of {name} entries has changed");
        assert!(bytes.is_empty(), "{name}");
    }
}

#[test]
fn frozen_membership_can_be_read() {
    let (_, frozen, entry) = fixtures().into_iter().find(|(name, ..)| *name == "membership").unwrap();
    let membership: Membership = Bincode::decode(&frozen[HEADER_BYTES..]).unwrap();
    assert_eq!(membership.find(3), Some(RaftId::new(3, 250)));
    assert!(membership.is_voter(RaftId::new(3, 250)));
    assert_eq!(membership.members[&RaftId::new(3, 250)], "127.0.0.1:7003");
    assert_eq!(Bincode::encode(&membership).unwrap(), entry.body);
}

#[test]
fn frozen_version_entries_can_be_read() {
    for (fixture, library, hold) in [("version", 1, None), ("hold", 2, Some(301))] {
        let (_, frozen, _) = fixtures().into_iter().find(|(name, ..)| *name == fixture).unwrap();
        let versions = Versions { library, service: 300 };
        let expected = VersionEntry { versions, cluster_key: 0x0102_0304_0506_0708, hold };
        assert_eq!(VersionEntry::decode(&frozen[HEADER_BYTES..]).unwrap(), expected);
    }
}

#[test]
fn frozen_records_of_sessions_can_be_read() {
    let (_, frozen, _) = fixtures().into_iter().find(|(name, ..)| *name == "outcomes").unwrap();
    let batch = Bytes::from_static(&frozen[HEADER_BYTES..]);
    assert_eq!(check_batch(&batch, 4), Ok(()));
    let numbers: Vec<Number> = records(batch).map(|record| record.unwrap().number).collect();
    let last = number(7, SEQUENCE_MAX, u16::MAX);
    assert_eq!(numbers, [number(7, 1, 0), Number::NONE, number(0x0102_0304_0506_0708, 300, 299), last]);
    assert_eq!((numbers[0].lowest(), numbers[2].lowest(), last.lowest()), (1, 1, SEQUENCE_MAX - 65_535));
}

#[test]
fn frozen_openings_of_sessions_can_be_read() {
    let (_, frozen, _) = fixtures().into_iter().find(|(name, ..)| *name == "sessions").unwrap();
    let openings = [
        Opening { name: String::new(), expiry_ms: 1, order: Order::Ordered },
        Opening { name: "Täubchen".to_owned(), expiry_ms: 86_400_000, order: Order::Unordered },
    ];
    let batch: Result<Vec<Record>, _> = records(Bytes::from_static(&frozen[HEADER_BYTES..])).collect();
    let payloads: Vec<Bytes> = batch.unwrap().into_iter().map(|record| record.payload).collect();
    let decoded: Vec<Opening> = payloads.iter().map(|payload| Bincode::decode(payload).unwrap()).collect();
    assert_eq!(decoded, openings);
    assert_eq!(openings.map(|opening| Bytes::from(Bincode::encode(&opening).unwrap())), payloads[..]);
}

/// The metadata in `storage/tests/fixtures/v1`. An old release wrote this file, before sessions existed.
fn meta_without_sessions() -> SnapshotMeta {
    let (node, incarnation) = (1, 0xfeed);
    let member = RaftId::new(node, incarnation);
    let token = Token { node, incarnation, counter: 1 << 32 };
    SnapshotMeta {
        cluster: ClusterId(7),
        group: 0,
        last: (3, 4),
        numbering: FenceState { token, term: 3, position: 3, last_index: 6, time: 9 },
        membership_at: Some((1, 0)),
        membership: Membership {
            voters: vec![BTreeSet::from([member])],
            members: BTreeMap::from([(member, "127.0.0.1:7001".to_owned())]),
            ..Membership::default()
        },
        sessions_bytes: 0,
        version_entry: VersionEntry::default(),
    }
}

#[test]
fn snapshot_metadata_without_sessions_matches_the_frozen_bytes() {
    let frozen = include_bytes!("fixtures/snapshot-meta.bin");
    let meta = meta_without_sessions();
    assert_eq!(meta.encode().unwrap(), frozen);
    assert_eq!(SnapshotMeta::decode(frozen).unwrap(), meta);
    for length in 0..frozen.len() {
        assert!(SnapshotMeta::decode(&frozen[..length]).is_err(), "{length} of {} bytes", frozen.len());
    }
}

#[test]
fn snapshot_metadata_ends_with_the_size_of_the_sessions() {
    let frozen = include_bytes!("fixtures/snapshot-meta.bin");
    let endings: [(u64, &[u8]); 3] =
        [(1, &[1]), (1000, &[0xfb, 0xe8, 3]), (1 << 32, &[0xfd, 0, 0, 0, 0, 1, 0, 0, 0])];
    for (sessions_bytes, ending) in endings {
        let meta = SnapshotMeta { sessions_bytes, ..meta_without_sessions() };
        let bytes = [frozen, ending].concat();
        assert_eq!(meta.encode().unwrap(), bytes);
        assert_eq!(SnapshotMeta::decode(&bytes).unwrap(), meta);
        assert!(
            SnapshotMeta::decode(&[&bytes[..], &[0]].concat()).is_err(),
            "an additional byte must be refused"
        );
    }
}

#[test]
fn snapshot_metadata_contains_the_active_versions() {
    let frozen = include_bytes!("fixtures/snapshot-meta.bin");
    let version_entry =
        VersionEntry { versions: Versions { library: 1, service: 2 }, cluster_key: 3, hold: None };
    for (sessions_bytes, ending) in [(0, [0, 1, 2, 3]), (5, [5, 1, 2, 3])] {
        let meta = SnapshotMeta { sessions_bytes, version_entry, ..meta_without_sessions() };
        let bytes = [&frozen[..], &ending].concat();
        assert_eq!(meta.encode().unwrap(), bytes);
        assert_eq!(SnapshotMeta::decode(&bytes).unwrap(), meta);
    }
}

#[test]
fn snapshot_metadata_ends_with_the_hold() {
    let frozen = include_bytes!("fixtures/snapshot-meta.bin");
    let versions = Versions { library: 2, service: 3 };
    let version_entry = VersionEntry { versions, cluster_key: 4, hold: Some(301) };
    let replaced = BTreeMap::from([(RaftId::new(1, 0xfeed), BTreeSet::from([RaftId::new(1, 7)]))]);
    let cases: [(_, &[u8]); 2] = [(BTreeMap::new(), &[0]), (replaced, &[1, 1, 0xfb, 0xed, 0xfe, 1, 1, 7])];
    for (replaces, encoded_replaces) in cases {
        let mut meta = SnapshotMeta { version_entry, ..meta_without_sessions() };
        meta.membership.replaces = replaces;
        let bytes = [&frozen[..], &[0, 2, 3, 4], encoded_replaces, &[0xfb, 0x2d, 1]].concat();
        assert_eq!(meta.encode().unwrap(), bytes);
        assert_eq!(SnapshotMeta::decode(&bytes).unwrap(), meta);
    }
}

#[test]
fn membership_ends_with_the_replaced_incarnations() {
    let meta = meta_without_sessions();
    let plain = Bincode::encode(&meta.membership).unwrap();
    let (old, new) = (RaftId::new(1, 7), RaftId::new(1, 0xfeed));
    let membership =
        Membership { replaces: BTreeMap::from([(new, BTreeSet::from([old]))]), ..meta.membership.clone() };
    let ending = [1, 1, 0xfb, 0xed, 0xfe, 1, 1, 7];
    let bytes = [&plain[..], &ending].concat();
    assert_eq!(membership.encode().unwrap(), bytes);
    assert_eq!(Membership::decode(&bytes).unwrap(), membership);
    assert_eq!(meta.membership.encode().unwrap(), plain);
    assert_eq!(Membership::decode(&plain).unwrap(), meta.membership);

    let frozen = include_bytes!("fixtures/snapshot-meta.bin");
    let bytes = [&frozen[..], &[0, 0, 1, 0], &ending].concat();
    let meta = SnapshotMeta { membership, ..meta };
    assert_eq!(meta.encode().unwrap(), bytes);
    assert_eq!(SnapshotMeta::decode(&bytes).unwrap(), meta);
}

#[test]
fn every_flipped_bit_of_an_entry_is_detected() {
    for (name, frozen, _) in fixtures() {
        for bit in 0..frozen.len() * 8 {
            let mut damaged = frozen.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let mut bytes = Bytes::from(damaged);
            let length = bytes.len();
            let error = Entry::decode(&mut bytes).unwrap_err();
            assert_eq!(bytes.len(), length, "{name}: a damaged entry must not be consumed");
            if bit < HEADER_BYTES * 8 {
                assert_eq!(error, EntryError::HeaderCrc, "{name}, bit {bit}");
            } else {
                assert!(matches!(error, EntryError::BodyCrc { .. }), "{name}, bit {bit}: {error}");
            }
        }
    }
}

#[test]
fn every_truncation_of_an_entry_is_detected() {
    for (name, frozen, _) in fixtures() {
        for length in 0..frozen.len() {
            let error = Entry::decode(&mut Bytes::from_static(&frozen[..length])).unwrap_err();
            let need = if length < HEADER_BYTES { HEADER_BYTES } else { frozen.len() };
            assert_eq!(error, EntryError::Short { need, have: length }, "{name} cut to {length} bytes");
        }
    }
}

#[test]
fn entries_of_later_versions_are_refused_with_a_clear_error() {
    let (_, frozen, _) = &fixtures()[0];
    let refused = |at: usize, value: u8| {
        let mut later = frozen.to_vec();
        later[at] = value;
        Header::decode(&with_crc(later)).unwrap_err()
    };
    assert_eq!(refused(0, 2), EntryError::Version { found: 2 });
    assert_eq!(refused(1, 9), EntryError::Kind { found: 9 });
    assert_eq!(refused(1, 0), EntryError::Kind { found: 0 });
    assert_eq!(refused(3, 1), EntryError::Flags { found: 1 });
    // Changes the highest byte of the length. If the reader did not check the length, it would wait for nearly 2 GiB of data.
    assert_eq!(refused(39, 0x7f), EntryError::Large { bytes: 0x7f00_0000 });
}

#[test]
fn record_with_a_false_length_is_refused() {
    let mut batch = batch_of(&[(Number::NONE, b"abc")]).to_vec();
    batch[16..20].copy_from_slice(&(u32::MAX >> 1).to_le_bytes());
    let found: Vec<_> = records(batch.into()).collect();
    assert_eq!(found, [Err(RecordError::Short { record: 0, missing: (u32::MAX >> 1) as usize - 3 })]);
}

/// A later version may lower the limit. Its replicas must still read the log of this version.
#[test]
fn record_above_the_limit_is_refused_as_new_but_can_be_read_from_the_log() {
    let bytes = PAYLOAD_BYTES_MAX + 1;
    let mut batch = batch_of(&[(Number::NONE, b"")]).to_vec();
    batch[16..20].copy_from_slice(&(bytes as u32).to_le_bytes());
    batch.resize(RECORD_HEADER_BYTES + bytes, 0);
    assert_eq!(check_batch(&batch, 1), Err(RecordError::Large { record: 0, bytes }));
    let found: Vec<_> = records(batch.into()).map(|record| record.unwrap().payload.len()).collect();
    assert_eq!(found, [bytes]);
}

#[test]
fn received_batch_must_have_the_right_count_and_valid_numbers() {
    let batch = batch_of(&[(Number::NONE, b"a"), (number(7, 1, 0), b"b")]);
    assert_eq!(check_batch(&batch, 2), Ok(()));
    assert_eq!(check_batch(&batch, 3), Err(RecordError::Count { expected: 3, found: 2 }));
    assert_eq!(check_batch(&Bytes::new(), 0), Ok(()));
    for number in [number(7, 2, 1), number(u64::MAX, SEQUENCE_MAX, u16::MAX)] {
        assert_eq!(check_batch(&batch_of(&[(number, b"a")]), 1), Ok(()), "{number:?}");
    }
    // A record without a session must have neither a sequence number nor a window. A record with a session must have a sequence number, and
    // its window must not begin before the first sequence number.
    for number in [number(0, 1, 0), number(0, 0, 1), number(7, 0, 0), number(7, 1, 1), number(7, 9, 10)] {
        let Number { session, sequence, window } = number;
        let refused = Err(RecordError::Number { record: 1, session, sequence, window });
        assert_eq!(check_batch(&batch_of(&[(Number::NONE, b"a"), (number, b"b")]), 2), refused);
    }
    let cut = batch.slice(..batch.len() - 1);
    assert_eq!(check_batch(&cut, 2), Err(RecordError::Short { record: 1, missing: 1 }));
}

fn any_entry() -> impl Strategy<Value = Entry> {
    use EntryKind::{Barrier, Blank, Commands, Membership, Outcomes, Sessions, Version, Wake};
    let kind =
        prop::sample::select(vec![Blank, Membership, Barrier, Commands, Outcomes, Sessions, Version, Wake]);
    let names = (any::<u8>(), any::<u32>(), any::<u64>(), any::<u64>(), any::<u64>(), any::<u32>());
    let fence = (any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>());
    (kind, names, fence, vec(any::<u8>(), 0..200)).prop_map(|(kind, names, fence, body)| {
        let (codec, group, term, number, first_index, record_count) = names;
        let (node, incarnation, counter, position, time) = fence;
        let fence = Fence { token: Token { node, incarnation, counter }, position };
        let mut entry = Entry::new(kind, body.into());
        entry.header = Header {
            codec,
            group,
            term,
            raft_index: number,
            first_index,
            record_count,
            time,
            fence,
            ..entry.header
        };
        entry
    })
}

fn any_record() -> impl Strategy<Value = Record> {
    let numbers = (any::<u64>(), 0..=SEQUENCE_MAX, any::<u16>());
    (numbers, vec(any::<u8>(), 0..100)).prop_map(|((session, sequence, window), payload)| Record {
        note: None,
        number: number(session, sequence, window),
        payload: payload.into(),
    })
}

proptest! {
    #[test]
    fn entries_can_be_read_back_from_an_append_message(entries in vec(any_entry(), 0..8)) {
        let bytes = encode_entries(&entries);
        prop_assert_eq!(bytes.len(), entries.iter().map(Entry::encoded_bytes).sum::<usize>());
        prop_assert_eq!(decode_entries(bytes).unwrap(), entries);
    }

    #[test]
    fn flipped_bit_anywhere_in_an_entry_is_detected(entry in any_entry(), place in any::<prop::sample::Index>()) {
        let mut damaged = encoded(&entry).to_vec();
        let bit = place.index(damaged.len() * 8);
        damaged[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(Entry::decode(&mut damaged.into()).is_err());
    }

    #[test]
    fn random_bytes_never_cause_a_panic(bytes in vec(any::<u8>(), 0..400)) {
        let _ = decode_entries(bytes.clone().into());
        let taken: usize = records(bytes.clone().into())
            .map_while(Result::ok)
            .map(|record| RECORD_HEADER_BYTES + record.payload.len())
            .sum();
        prop_assert!(taken <= bytes.len());
        let _ = check_batch(&bytes, 1);
    }

    /// The header has a valid CRC but random fields. Only a bug or an attacker can produce such a header. Reading it must not cause a
    /// panic.
    #[test]
    fn random_header_with_a_right_crc_is_read_or_refused(
        start in (0..3_u8, 0..10_u8, any::<u8>(), 0..2_u8),
        rest in vec(any::<u8>(), HEADER_BYTES - 4),
    ) {
        let mut bytes = vec![start.0, start.1, start.2, start.3];
        bytes.extend(rest);
        let bytes = with_crc(bytes);
        if let Ok(header) = Header::decode(&bytes) {
            prop_assert!(header.body_bytes as usize <= BODY_BYTES_MAX);
            prop_assert_eq!(&header.encode()[..], &bytes[..]);
        }
    }

    #[test]
    fn records_can_be_read_back_from_a_batch(expected in vec(any_record(), 0..10)) {
        let mut batch = BytesMut::new();
        for record in &expected {
            push_record(&mut batch, record.number, &record.payload);
        }
        let found: Result<Vec<Record>, RecordError> = records(batch.freeze()).collect();
        prop_assert_eq!(found.unwrap(), expected);
    }

    #[test]
    fn truncated_batch_gives_complete_records_and_then_an_error(
        expected in vec(any_record(), 1..6),
        place in any::<prop::sample::Index>(),
    ) {
        let mut batch = BytesMut::new();
        let mut ends = vec![0];
        for record in &expected {
            push_record(&mut batch, record.number, &record.payload);
            ends.push(batch.len());
        }
        let length = place.index(batch.len());
        let whole = ends.iter().filter(|end| **end <= length).count() - 1;
        let found: Vec<_> = records(batch.freeze().slice(..length)).collect();
        for (record, found) in expected.iter().zip(&found).take(whole) {
            prop_assert_eq!(found.as_ref(), Ok(record));
        }
        if ends.contains(&length) {
            prop_assert_eq!(found.len(), whole);
        } else {
            prop_assert_eq!(found.len(), whole + 1);
            let short = matches!(found[whole], Err(RecordError::Short { record, .. }) if record as usize == whole);
            prop_assert!(short, "{:?}", found[whole]);
        }
    }
}
