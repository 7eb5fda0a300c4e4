//! Output of the tool for missing, incomplete and damaged directories, and for logs that end with an unfinished write.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use lovebird_storage::{Log, RealDisk};
use serde_json::json;

use super::support::*;

/// Runs `verify` on a damaged directory. Returns the advice at the end of the output, and the kind of damage from the JSON output.
fn refused(dir: &Path) -> (String, String) {
    let printed = tool(&["verify"], dir);
    assert_eq!((printed.code, printed.errors.as_str()), (2, ""), "{printed:?}");
    let json = tool(&["verify", "--json"], dir);
    assert_eq!((json.code, &json.json()["verdict"]), (2, &json!("damaged")));
    let advice = printed.lines().last().unwrap().to_string();
    assert_eq!(json.json()["advice"], advice.as_str());
    (advice, json.json()["log"]["kind"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn torn_tail_is_not_reported_as_damage_and_the_next_start_cuts_it() {
    let node = node();
    let (path, offset, bytes) = tear(node.path());
    let printed = tool(&["verify"], node.path());
    assert_eq!((printed.code, printed.errors.as_str()), (1, ""), "{printed:?}");
    let advice = printed.lines().last().unwrap().to_string();
    for words in [
        format!("{} has an unfinished write of {bytes} bytes at byte {offset}", path.display()),
        "If a node is running, this may be a write in progress".to_owned(),
        "the next start removes it. Nothing is lost".to_owned(),
    ] {
        assert!(advice.contains(&words), "{words} is not in {advice}");
    }
    assert!(printed.out.contains("log indexes 31-60"), "the rest is told as ever: {}", printed.out);
    let json = tool(&["verify", "--json"], node.path()).json();
    assert_eq!(json["verdict"], "torn");
    assert_eq!(json["log"]["torn"]["offset"], offset);
    assert_eq!(json["log"]["torn"]["bytes"], bytes);

    let listed = tool(&["list"], node.path());
    assert_eq!(listed.code, 1);
    assert!(listed.out.contains("torn by 512 bytes"), "{}", listed.out);
    let dumped = tool(&["dump"], node.path());
    assert_eq!((dumped.code, dumped.errors.lines().count()), (1, 1), "{dumped:?}");
    assert!(dumped.out.lines().last().unwrap().starts_with("0 60 1 60 "));

    drop(Log::open(Arc::new(RealDisk), &node.path().join("log"), &options()).unwrap());
    let cut = fs::read(path).unwrap();
    let garbage = b"and then the power went";
    assert!(!cut[offset as usize..].windows(garbage.len()).any(|bytes| bytes == garbage));
    assert_eq!(tool(&["verify"], node.path()).code, 0, "opening the log must have repaired it");
}

/// Whether the message `printed` and the advice of `verify` describe the same damage. The advice also lists the affected log indexes, which
/// only `verify` can find. So ignore this part.
fn same_damage(printed: &str, advice: &str) -> bool {
    let (before, behind) = printed.split_once(". Do not").unwrap();
    advice.starts_with(before) && advice.ends_with(behind)
}

#[test]
fn damage_is_reported_with_its_position_and_all_other_records_are_shown() {
    let node = node();
    let path = &segments(node.path())[1];
    let at = frames(path)[3];
    flip(path, at + 100);
    let (advice, kind) = refused(node.path());
    assert_eq!(kind, "damaged");
    assert!(advice.contains(&format!("{} is damaged at byte {at}", path.display())), "{advice}");
    assert!(advice.contains("lovebird repair --data"), "{advice}");

    for arguments in [&["dump"][..], &["dump", "--operations"], &["list"]] {
        let printed = tool(arguments, node.path());
        assert_eq!(printed.code, 2, "{arguments:?}");
        assert!(same_damage(printed.errors.trim_end(), &advice), "{arguments:?}: {}", printed.errors);
    }
    let indexes: Vec<u64> = tool(&["dump", "--json"], node.path())
        .json_lines()
        .iter()
        .map(|line| line["log_index"].as_u64().unwrap())
        .collect();
    assert!(indexes.is_sorted() && indexes.last() == Some(&60), "{indexes:?}");
    let gaps = indexes.windows(2).filter(|pair| pair[1] != pair[0] + 1).count();
    assert_eq!(gaps, 1, "only the records after the damage in the same segment may be missing: {indexes:?}");
    let list = tool(&["list", "--json"], node.path()).json();
    let problems = list["log"]["segments"][1]["problems"].as_array().unwrap();
    assert_eq!(problems.len(), 1);
    assert!(same_damage(problems[0].as_str().unwrap(), &advice), "{problems:?}");
    assert_eq!(list["log"]["segments"][1]["frames"], 3);
}

#[test]
fn missing_and_foreign_segments_are_reported() {
    let gone = node();
    let middle = segments(gone.path()).remove(1);
    fs::remove_file(&middle).unwrap();
    let (advice, kind) = refused(gone.path());
    assert_eq!(kind, "missing");
    assert!(advice.contains(&format!("{} is missing", middle.display())), "{advice}");
    assert_eq!(tool(&["dump"], gone.path()).code, 2);

    let stray = node();
    fs::write(stray.path().join("log/notes.txt"), "mine").unwrap();
    let (advice, kind) = refused(stray.path());
    assert_eq!(kind, "foreign");
    assert!(advice.contains("notes.txt"), "{advice}");
    assert_eq!(tool(&["list"], stray.path()).code, 2);

    let empty = node();
    fs::remove_dir_all(empty.path().join("log")).unwrap();
    let (advice, kind) = refused(empty.path());
    assert!(kind == "missing" && advice.contains("there is no log in"), "{advice}");
}

#[test]
fn invalid_footer_is_not_reported_as_damage() {
    let node = node();
    let first = segments(node.path()).remove(0);
    let footer = frames(&first).last().unwrap() + 512;
    assert!(fs::read(&first).unwrap()[footer..].starts_with(b"LBIRDFTR"));
    flip(&first, footer + 70);
    let printed = tool(&["verify", "--json"], node.path());
    assert_eq!((printed.code, &printed.json()["log"]["segments"][0]["end"]), (0, &json!("no footer")));
}

#[test]
fn damaged_snapshots_are_reported() {
    let node = node();
    let newest = snapshots(node.path()).pop().unwrap();
    flip(&newest, 2 << 20);
    let (advice, _) = refused(node.path());
    assert!(advice.contains(&newest.display().to_string()), "{advice}");
    assert!(advice.contains("does not match its checksum"), "{advice}");
    assert!(advice.contains("lovebird repair --data"), "{advice}");
    // `list` does not read the chunks, so it does not find this damage.
    assert_eq!(tool(&["list"], node.path()).code, 0);

    let end = fs::metadata(&newest).unwrap().len() as usize - 20;
    flip(&newest, end);
    let printed = tool(&["list"], node.path());
    assert_eq!(printed.code, 2);
    assert!(
        printed.out.contains("refused") && printed.errors.contains("its footer does not match"),
        "{printed:?}"
    );

    let renamed = self::node();
    let oldest = snapshots(renamed.path()).remove(0);
    let name = oldest.to_string_lossy().replace("00020-", "00021-");
    fs::rename(&oldest, name).unwrap();
    assert!(refused(renamed.path()).0.contains("it was written as 00000000000000000020-"));
}

#[test]
fn damaged_or_missing_identity_is_reported() {
    let node = node();
    let identity = node.path().join("identity");
    flip(&identity, 60);
    assert!(refused(node.path()).0.contains("damaged identity file"));
    fs::remove_file(&identity).unwrap();
    assert!(refused(node.path()).0.contains("has no identity file"));
    let printed = tool(&["dump"], node.path());
    assert_eq!(printed.code, 2);
    assert!(printed.out.lines().count() > 30, "the log must be shown anyway");
}

#[test]
fn unfinished_rescue_or_import_is_reported() {
    for (fixture, words) in [
        (&include_bytes!("../fixtures/unfinished/rescue")[..], "run the rescue again"),
        (
            &include_bytes!("../fixtures/unfinished/import")[..],
            "run the import again, or delete the directory",
        ),
    ] {
        let node = node();
        fs::write(node.path().join("identity"), fixture).unwrap();
        let (printed, _) = refused(node.path());
        assert!(printed.contains(words), "{printed}");
    }
}

#[test]
fn all_problems_are_reported_and_the_worst_comes_last() {
    let node = node();
    flip(&node.path().join("identity"), 60);
    flip(&snapshots(node.path())[0], 2 << 20);
    fs::remove_file(&segments(node.path())[1]).unwrap();
    let printed = tool(&["verify"], node.path());
    assert_eq!(printed.code, 2);
    assert!(
        printed.out.contains("damaged identity file") && printed.out.contains("its checksum"),
        "{}",
        printed.out
    );
    assert!(printed.lines().last().unwrap().contains("is missing from the log"), "{}", printed.out);
}

#[test]
fn unreadable_directories_and_wrong_arguments_are_reported_on_standard_error() {
    let temp = tempfile::tempdir().unwrap();
    let nowhere = temp.path().join("nowhere");
    for (arguments, dir, words) in [
        (&["verify"][..], nowhere.as_path(), "No such file"),
        (&["verify", "--json"], &nowhere, "No such file"),
        (&["list"], &nowhere, "No such file"),
        (&["dump"], &nowhere, "No such file"),
        (&["verify"], temp.path(), "is neither a node's data directory nor that of a log"),
        (&["verify"], Path::new(TOOL), "Not a directory"),
        (&["mend"], temp.path(), "unrecognized subcommand"),
        (&["dump", "--from", "x"], temp.path(), "invalid value"),
    ] {
        let printed = tool(arguments, dir);
        assert_eq!((printed.code, printed.out.as_str()), (3, ""), "{arguments:?}: {printed:?}");
        assert!(printed.errors.contains(words), "{arguments:?}: {}", printed.errors);
    }
    let bare = ToolOutput::of(Command::new(TOOL).output().unwrap());
    assert_eq!(bare.code, 3);
    let help = ToolOutput::of(Command::new(TOOL).arg("--help").output().unwrap());
    assert_eq!((help.code, help.errors.as_str()), (0, ""));
}

/// These directories are not damaged, but this build is too old to read them.
#[test]
fn directories_of_later_versions_are_not_reported_as_damaged() {
    let header = |dir: &Path| poke(&segments(dir)[0], 8, 2);
    let frame = |dir: &Path| {
        let last = segments(dir).pop().unwrap();
        let at = *frames(&last).last().unwrap();
        poke(&last, at + 8, 2);
        seal_frame(&last, at);
    };
    let operation = |dir: &Path| {
        let last = segments(dir).pop().unwrap();
        let at = frames(&last)[1];
        poke(&last, at + 64, 9);
        seal_frame(&last, at);
    };
    let snapshot = |dir: &Path| {
        let newest = snapshots(dir).pop().unwrap();
        let mut bytes = fs::read(&newest).unwrap();
        bytes[8] = 3;
        let meta_end = 16 + u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
        let crc = crc32c::crc32c(&bytes[..meta_end]);
        bytes[meta_end..meta_end + 4].copy_from_slice(&crc.to_le_bytes());
        fs::write(newest, bytes).unwrap();
    };
    let write: [&dyn Fn(&Path); 4] = [&header, &frame, &operation, &snapshot];
    let words = [
        "a header of format version 2",
        "a frame of format version 2",
        "an operation of kind 9",
        "it has format version 3",
    ];
    for (write, words) in write.into_iter().zip(words) {
        let newer = node();
        write(newer.path());
        for command in ["verify", "list", "dump"] {
            if command == "dump" && words.starts_with("it has") {
                continue; // `dump` does not read snapshots.
            }
            let printed = tool(&[command], newer.path());
            assert_eq!(printed.code, 3, "{command}: {printed:?}");
            assert!(
                printed.errors.contains(words) && printed.errors.contains("upgrade this node"),
                "{command}: {printed:?}"
            );
        }
    }
}

fn poke(path: &Path, at: usize, byte: u8) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] = byte;
    fs::write(path, bytes).unwrap();
}

/// Corrects the checksum of the frame at `at`.
fn seal_frame(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    let length = u32::from_le_bytes(bytes[at + 12..at + 16].try_into().unwrap()) as usize;
    let crc = crc32c::crc32c(&bytes[at + 8..at + 64 + length]);
    bytes[at + 4..at + 8].copy_from_slice(&crc.to_le_bytes());
    fs::write(path, bytes).unwrap();
}
