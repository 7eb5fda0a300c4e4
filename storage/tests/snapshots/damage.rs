//! Damaged files cause clear errors, either when the store is opened or when the damaged part is read.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use lovebird_storage::snapshot::inspect::{Depth, State, inspect_directory};
use lovebird_storage::{Compression, Disk, MemoryDisk};

use super::reference_encoder::{ReferenceChunk, ReferenceFile, meta_of_group};
use super::support::{BOTH, MIB, content, disk_with_file, files, latest, name, open, read, take, try_open};

const REPLACE: &str = "lovebird repair --data";
const HEADER: &str = "its header does not match its checksum";
const UNFINISHED: &str = "it has no footer, so it was never finished";
const FOOTER: &str = "its footer does not match its checksum";
const CHUNK: &str = "does not match its checksum";

/// A small file with three chunks.
fn small(compression: Compression) -> ReferenceFile {
    ReferenceFile::in_chunks(compression, &content(1, 1500), 500)
}

/// Opens a store with this file and reads it.
fn try_read(bytes: &[u8]) -> io::Result<Vec<u8>> {
    read(&*try_open(Arc::new(disk_with_file(&name(1), bytes)), Compression::default())?.latest()?.unwrap())
}

/// Returns the error for a file with these bytes. If opening the store fails, the error must also say what to do.
fn error_text(bytes: &[u8]) -> String {
    let opened = try_open(Arc::new(disk_with_file(&name(1), bytes)), Compression::default());
    let error = match opened {
        Ok(store) => read(&*store.latest().unwrap().unwrap()).expect_err("a damaged file must be refused"),
        Err(error) => {
            assert!(error.to_string().contains(REPLACE), "{error}");
            error
        }
    };
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    let text = error.to_string();
    assert!(text.contains(&name(1)), "the error must name the file: {text}");
    text
}

fn flipped(bytes: &[u8], at: usize, bit: u8) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1 << bit;
    bytes
}

#[test]
#[ignore = "slow"]
fn every_flipped_bit_is_found_and_reported_precisely() {
    for compression in BOTH {
        let forged = small(compression);
        let bytes = forged.encode();
        let chunk_header = if compression == Compression::Off { 8 } else { 16 };
        let mut regions = vec![
            (8, vec!["it is not a snapshot file"]),
            (4, vec![HEADER]),
            (4, vec![HEADER, "its header has an invalid metadata length of"]),
            (forged.header().len() - 16, vec![HEADER]),
        ];
        for number in 0..3 {
            let lengths = if compression == Compression::Off { 4 } else { 8 };
            regions.push((lengths, vec![CHUNK, "has an invalid length of"]));
            regions.push((chunk_header - lengths, vec![CHUNK]));
            regions.push((forged.chunk(number).len() - chunk_header, vec![CHUNK]));
        }
        regions.push((8, vec![UNFINISHED]));
        regions.push((24, vec![FOOTER]));
        let mut at = 0;
        for (length, words) in regions {
            for (at, bit) in (at..at + length).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let text = error_text(&flipped(&bytes, at, bit));
                assert!(words.iter().any(|words| text.contains(words)), "{compression:?}, byte {at}: {text}");
            }
            at += length;
        }
        assert_eq!(at, bytes.len(), "every byte must be tested");
    }
}

#[test]
fn truncated_file_counts_as_unfinished() {
    for compression in BOTH {
        let bytes = small(compression).encode();
        assert_eq!(try_read(&bytes).unwrap(), content(1, 1500));
        for length in 0..bytes.len() {
            let text = error_text(&bytes[..length]);
            assert!(text.contains(UNFINISHED), "{compression:?}, {length} bytes: {text}");
        }
    }
}

#[test]
fn chunks_that_are_missing_or_misplaced_are_found() {
    for compression in BOTH {
        let forged = small(compression);
        let bytes = forged.encode();
        let footer = &bytes[bytes.len() - 32..];
        let with = |chunks: &[usize]| {
            let chunks = chunks.iter().map(|number| forged.chunk(*number));
            [forged.header(), chunks.flatten().collect(), footer.to_vec()].concat()
        };
        assert_eq!(with(&[0, 1, 2]), bytes);
        let table: [(&[usize], &str); 7] = [
            (&[1, 2], CHUNK),
            (&[0, 2], CHUNK),
            (&[0, 1], "its footer expects"),
            (&[], "its footer expects"),
            (&[1, 0, 2], CHUNK),
            (&[0, 2, 1], CHUNK),
            (&[0, 1, 2, 2], CHUNK),
        ];
        for (chunks, words) in table {
            let text = error_text(&with(chunks));
            assert!(text.contains(words), "{compression:?}, {chunks:?}: {text}");
        }

        // Replace the footer by the footer of another valid file. Both files have the same length.
        let mut other = forged.clone();
        let noisy = content(2, 1500);
        other.chunks = noisy.chunks(500).map(|part| ReferenceChunk::of(other.version, part)).collect();
        let other = other.encode();
        let text = error_text(&[&bytes[..bytes.len() - 32], &other[other.len() - 32..]].concat());
        assert!(text.contains("its footer expects"), "{compression:?}: {text}");
    }
}

#[test]
fn damage_is_reported_when_the_damaged_part_is_read() {
    for compression in BOTH {
        let disk = MemoryDisk::new();
        let file = take(&*open(&disk, compression), 1, &content(1, 3 * MIB)).unwrap();
        let chunk = file.id().length / 3;
        use lovebird_storage::Disk;
        disk.open(&files(&disk)[0]).unwrap().write_at(chunk + 5000, &[0xff; 8]).unwrap();
        let mut reading = file.open().unwrap();
        let mut first = vec![0; MIB];
        reading.read_exact(&mut first).unwrap();
        assert!(first == content(1, MIB));
        for _ in 0..2 {
            let error = reading.read_exact(&mut first).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "a further read must fail, too");
        }
    }
}

#[test]
fn compressed_chunk_with_a_false_header_is_refused() {
    type Corruption = fn(&mut ReferenceChunk);
    let table: [(&str, Corruption, &str); 11] = [
        (
            "inflates beyond a chunk",
            |chunk| chunk.content_bytes = MIB as u32 + 1,
            "has an invalid length of 1048577",
        ),
        (
            "inflates to 4 GiB",
            |chunk| chunk.content_bytes = u32::MAX,
            "has an invalid length of 4294967295 bytes in",
        ),
        ("has no content", |chunk| chunk.content_bytes = 0, "has an invalid length of 0 bytes"),
        ("has nothing stored", |chunk| chunk.stored_bytes = 0, "has an invalid length of 500 bytes in 0"),
        ("grew", |chunk| chunk.stored_bytes = 501, "has an invalid length of 500 bytes in 501"),
        ("one byte less", |chunk| chunk.content_bytes -= 1, "cannot be decompressed"),
        ("one byte more", |chunk| chunk.content_bytes += 1, "cannot be decompressed"),
        ("is no block", |chunk| chunk.stored.fill(0xff), "cannot be decompressed"),
        ("reaches back too far", |chunk| chunk.stored.fill(0x11), "cannot be decompressed"),
        ("another content", |chunk| chunk.content_crc ^= 1, "fails the content checksum"),
        ("not compressed", |chunk| chunk.content_bytes = chunk.stored_bytes, "fails the content checksum"),
    ];
    for (lie, tell, words) in table {
        for number in 0..3 {
            let mut forged = small(Compression::Lz4);
            tell(&mut forged.chunks[number]);
            let text = error_text(&forged.encode());
            assert!(text.contains(words), "{lie}, chunk {number}: {text}");
        }
    }
    // With this length, the stored bytes would overlap the footer.
    let mut forged = small(Compression::Lz4);
    forged.chunks[2].stored_bytes += 1;
    let text = error_text(&forged.encode());
    assert!(text.contains("has an invalid length of"), "{text}");
}

#[test]
fn plain_chunk_with_a_false_header_is_refused() {
    for (bytes, words) in [
        (0, "has an invalid length of 0 bytes"),
        (499, CHUNK),
        (501, CHUNK),
        (MIB as u32 + 1, "has an invalid length of 1048577 bytes"),
        (u32::MAX, "has an invalid length of 4294967295 bytes"),
    ] {
        let mut forged = small(Compression::Off);
        forged.chunks[1].content_bytes = bytes;
        let text = error_text(&forged.encode());
        assert!(text.contains(words), "{bytes}: {text}");
    }
}

/// These files are complete, so no data is lost. The error must not tell the operator to replace the replica.
#[test]
fn intact_file_in_the_wrong_place_is_refused_but_not_reported_as_damage() {
    for compression in BOTH {
        let whole = small(compression);
        let mut newer = whole.clone();
        newer.version = 3;
        let mut strange = whole.clone();
        strange.meta = meta_of_group(7);
        let table = [
            (
                name(1),
                newer,
                ErrorKind::Unsupported,
                "it has format version 3; this build knows 1 and 2: upgrade this node",
            ),
            (
                name(1),
                strange,
                ErrorKind::InvalidData,
                "it belongs to group 7, not to group 0; put it back there",
            ),
            (name(2), whole.clone(), ErrorKind::InvalidData, "it was written as 00000000000000000001-"),
            ("1.snapshot".to_owned(), whole.clone(), ErrorKind::InvalidData, "it was written as"),
            (
                "notes.txt".to_owned(),
                whole,
                ErrorKind::InvalidData,
                "it is not a snapshot; move it out of this directory",
            ),
        ];
        for (name, forged, kind, words) in table {
            let disk = disk_with_file(&name, &forged.encode());
            let error = try_open(Arc::new(disk.mount()), compression).err().unwrap();
            let text = error.to_string();
            assert!(text.contains(words) && text.contains(&name), "{text}");
            assert!(!text.contains(REPLACE), "{text}");
            assert_eq!(error.kind(), kind, "{text}");
            assert_eq!(files(&disk).len(), 1, "the file must stay where it is");
            // An inspection must report the same text.
            let views = inspect_directory(&disk, Path::new("/snapshots"), Depth::Ends).unwrap();
            let told = match &views[0].state {
                State::Newer(told) if kind == ErrorKind::Unsupported => told,
                State::Refused(told) if kind == ErrorKind::InvalidData => told,
                other => panic!("{other:?}"),
            };
            assert_eq!(*told, text);
        }
    }
}

#[test]
fn foreign_file_with_the_name_of_a_snapshot_is_refused() {
    for foreign in [b"PK\x03\x04".to_vec(), vec![0; 500], b"LBIRDSNAPSHOT".to_vec(), vec![0xff; 2 * MIB]] {
        let text = error_text(&foreign);
        assert!(text.contains("it is not a snapshot file"), "{text}");
    }
}

#[test]
fn a_damaged_or_missing_older_snapshot_does_no_harm() {
    let disk = MemoryDisk::new();
    let store = open(&disk, Compression::Off);
    for number in [10, 20] {
        take(&*store, number, b"state").unwrap();
    }
    disk.remove(&files(&disk)[0]).unwrap();
    take(&*store, 30, b"state").unwrap();
    assert_eq!(files(&disk).len(), 2);
    drop(store);
    // Damage the older file. First change the metadata's length in the header, then make the header unreadable.
    for (number, damage) in [(40, true), (50, false)] {
        let older = &files(&disk)[0];
        match damage {
            true => disk.open(older).unwrap().write_at(13, &[7]).unwrap(),
            false => disk.make_unreadable(older, 0),
        }
        let store = open(&disk, Compression::Off);
        assert_eq!(latest(&*store), Some(number - 10));
        assert_eq!(files(&disk).len(), 1, "an unreadable snapshot must be removed");
        take(&*store, number, b"state").unwrap();
    }
}
