//! Output of the tool for undamaged directories.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use lovebird_core::format::entry::EntryId;
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::service::Model;
use lovebird_storage::{DataDirectory, ExpectedIdentity, GroupFiles, Log, RealDisk};
use serde_json::{Value, json};

use super::support::*;

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v1")
}

#[test]
fn node_that_was_shut_down_is_good() {
    let node = node();
    let printed = tool(&["verify"], node.path());
    assert_eq!((printed.code, printed.errors.as_str()), (0, ""), "{printed:?}");
    let group = "group 0: log indexes 31-60, entries 31-60, term 1, purged up to entry 1:30, committed entry 1:55, \
                 vote in term 1 for 1#7, granted by a majority";
    assert!(printed.lines().contains(&group), "{}", printed.out);
    assert!(printed.lines()[0].ends_with("node 2#beef, state-machine model, starts 1"), "{}", printed.out);
    assert_eq!(printed.lines().last(), Some(&"everything verifies: there is nothing to do"));

    let printed = tool(&["verify", "--json"], node.path()).json();
    assert_eq!((&printed["verdict"], &printed["log"]["verdict"]), (&json!("good"), &json!("good")));
    assert_eq!(printed["identity"]["node"], "2#beef");
    assert_eq!(printed["identity"]["model"], "state-machine");
    let segments = printed["log"]["segments"].as_array().unwrap();
    let ends: Vec<&Value> = segments.iter().map(|segment| &segment["end"]).collect();
    assert!(ends.len() > 2 && ends[0] == "footer" && *ends[ends.len() - 1] == "open", "{ends:?}");
    assert_eq!(printed["log"]["groups"][0]["last_log_index"], 60);
    let states: Vec<&Value> =
        printed["snapshots"].as_array().unwrap().iter().map(|view| &view["state"]).collect();
    assert_eq!(states, ["finished", "finished"]);
}

#[test]
fn fixtures_are_good_and_have_the_expected_contents() {
    let printed = tool(&["verify", "--json"], &fixtures());
    assert_eq!(printed.code, 0, "{printed:?}");
    let groups = json!([
        {
            "group": 0, "first_log_index": 7, "last_log_index": 19, "first_entry_number": 5,
            "last_entry": { "term": 3, "number": 10 }, "purged": { "term": 3, "number": 4 },
            "vote": { "term": 3, "node": "1#feed", "granted": true }, "committed": { "term": 3, "number": 8 },
        },
        {
            "group": 9, "first_log_index": 7, "last_log_index": 7, "first_entry_number": 41,
            "last_entry": { "term": 3, "number": 41 }, "purged": { "term": 3, "number": 40 },
            "vote": null, "committed": null,
        },
    ]);
    assert_eq!(printed.json()["log"]["groups"], groups);

    let lines = tool(&["dump", "--payload", "none"], &fixtures()).out;
    let indexes = |group: &str| -> Vec<u64> {
        let words = lines.lines().skip(1).map(|line| line.split(' ').collect::<Vec<_>>());
        words.filter(|words| words[0] == group).map(|words| words[1].parse().unwrap()).collect()
    };
    // A truncation has removed the records 17 to 20. Then new records 17 to 19 were written.
    assert_eq!((indexes("0"), indexes("9")), ((5..=19).collect(), vec![7]));

    let all = tool(&["dump", "--operations", "--payload", "none"], &fixtures()).out;
    for line in [
        "0000000000000004.segment:1100 0 entry 3:10 commands of 2 records from log index 17, 640 bytes, cut off later",
        "0000000000000004.segment:3136 0 truncate after entry 3:9",
        "0000000000000004.segment:3648 0 committed entry 3:8",
        "0000000000000004.segment:3677 9 purge up to entry 3:40, log index 6",
        "0000000000000005.segment:1600 0 purge up to entry 3:4, log index 6",
        "0000000000000005.segment:2212 0 record 17 3 10 2023-11-14T22:13:20.000000010Z 0 0 200",
    ] {
        assert!(all.lines().any(|found| found == line), "{line} is not in\n{all}");
    }
    assert_eq!(all.lines().filter(|line| line.ends_with("cut off later")).count(), 2);
}

#[test]
fn list_has_a_line_for_each_segment_and_each_snapshot() {
    let node = node();
    fs::write(node.path().join("snapshots/group-0/00000007.partial"), b"not yet").unwrap();
    let printed = tool(&["list"], node.path());
    assert_eq!((printed.code, printed.errors.as_str()), (0, ""), "{printed:?}");
    let names = segments(node.path()).len();
    let begin = printed.lines().iter().position(|line| line.starts_with("segment ")).unwrap();
    let end = printed.lines().iter().position(|line| line.starts_with("snapshots ")).unwrap();
    assert_eq!(end - begin - 1, names, "{}", printed.out);
    assert!(
        printed.lines()[end - 1].contains("open") && printed.lines()[end - 1].ends_with("-60"),
        "{}",
        printed.out
    );
    let words: Vec<Vec<&str>> =
        printed.lines()[end + 2..].iter().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(words[0][..3], ["0", "20", "1:20"]);
    assert_eq!(words[0][4..6], ["2", "finished"]);
    assert_eq!(words[1][4..7], ["newest", "finished", "1"]);
    assert_eq!(words[2], ["0", "-", "-", "7", "-", "unfinished", "-", "00000007.partial"]);

    let printed = tool(&["list", "--json"], node.path()).json();
    let listed = printed["log"]["segments"].as_array().unwrap();
    assert_eq!(listed.len(), names);
    assert_eq!(listed[names - 1]["groups"][0]["log_indexes"]["last"], 60);
    for (listed, path) in listed.iter().zip(segments(node.path())) {
        assert_eq!(listed["frames"], frames(&path).len());
        assert_eq!(listed["bytes_used"], frames(&path).last().unwrap() + 512);
        assert_eq!(listed["bytes"], fs::metadata(&path).unwrap().len());
    }
    let views = printed["snapshots"].as_array().unwrap();
    let told: Vec<_> =
        views.iter().map(|view| (&view["log_index"], &view["order"], &view["state"])).collect();
    assert_eq!(told[0], (&json!(20), &json!(2), &json!("finished")));
    assert_eq!(told[1], (&json!(30), &json!(1), &json!("finished")));
    assert_eq!(told[2], (&Value::Null, &Value::Null, &json!("unfinished")));
}

#[test]
fn dump_shows_only_the_selected_records() {
    let node = node();
    let dump = |more: &[&str]| {
        let printed = tool(&[&["dump", "--json"], more].concat(), node.path());
        assert_eq!((printed.code, printed.errors.as_str()), (0, ""));
        printed.json_lines()
    };
    let indexes = |lines: &[Value]| -> Vec<u64> {
        lines.iter().map(|line| line["log_index"].as_u64().unwrap()).collect()
    };
    let all = dump(&[]);
    assert_eq!(indexes(&all).last(), Some(&60));
    assert_eq!(indexes(&dump(&["--from", "40", "--to", "42"])), [40, 41, 42]);
    assert_eq!(indexes(&dump(&["--from", "59"])), [59, 60]);
    assert_eq!(dump(&["--group", "1"]), Vec::<Value>::new());
    assert_eq!(indexes(&dump(&["--group", "0"])), indexes(&all));

    let one = |payload: &str| dump(&["--from", "40", "--to", "40", "--payload", payload]).remove(0);
    let text = format!("command 40\t{}", "x".repeat(300));
    let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(one("hex")["payload"], hex.as_str());
    assert_eq!(one("text")["payload"], text.escape_debug().to_string());
    assert_eq!(one("none")["payload"], Value::Null);
    let line = one("none");
    assert_eq!((&line["term"], &line["entry_number"]), (&json!(1), &json!(40)));
    assert_eq!(line["time_ns"], 1_700_000_000_000_000_040_u64);
    let numbers = ["session", "sequence", "window", "bytes"].map(|name| line[name].as_u64().unwrap());
    assert_eq!(numbers, [0, 0, 0, text.len() as u64]);

    // The record must be at this offset in the file. It has a header of 20 bytes, and then the payload.
    let file = fs::read(node.path().join("log").join(line["file"].as_str().unwrap())).unwrap();
    assert!(file[line["offset"].as_u64().unwrap() as usize + 20..].starts_with(text.as_bytes()));

    let operations = dump(&["--operations"]);
    let kinds = |kind: &str| operations.iter().filter(|line| line["kind"] == kind).count();
    assert_eq!((kinds("record"), kinds("committed")), (all.len(), 1));
    assert_eq!(kinds("checkpoint"), segments(node.path()).len());
}

#[test]
fn sessions_and_the_primary_backup_model_are_shown_correctly() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let primary = ExpectedIdentity { model: Model::PrimaryBackup, ..expected() };
    let mut directory = DataDirectory::open(Arc::new(RealDisk), dir, &primary, 7).unwrap();
    let log = Log::open(Arc::new(RealDisk), &dir.join("log"), &options()).unwrap().group(0);
    directory.count_start().unwrap();
    log.append(vec![barrier(), sessions(1, 1), outcomes(2, 2), sessions(3, 9)], durable()).unwrap();
    drop((log, directory));

    let printed = tool(&["verify"], dir);
    assert_eq!(printed.code, 0, "{printed:?}");
    assert!(printed.lines()[0].ends_with("node 2#7, primary-backup model, starts 1"), "{}", printed.out);
    assert!(printed.out.contains("group 0: log indexes 1-2, entries 0-3, term 1"), "{}", printed.out);
    assert_eq!(tool(&["list", "--json"], dir).json()["identity"]["model"], "primary-backup");

    let dump = tool(&["dump", "--operations", "--payload", "text"], dir).out;
    let words: Vec<&str> = dump.lines().map(|line| line.split_once(' ').unwrap().1).collect();
    let due = [
        "0 entry 1:0 barrier, 0 bytes",
        "0 entry 1:1 sessions, 30 bytes",
        "0 entry 1:2 outcomes of 2 records from log index 1, 46 bytes",
        "0 record 1 1 2 - 1 20 3 x=5",
        "0 record 2 1 2 - 1 21 3 x=6",
        "0 entry 1:3 sessions, 30 bytes",
    ];
    assert_eq!(words, due);
    let records = tool(&["dump", "--json"], dir).json_lines();
    let told = |line: &Value| ["log_index", "session", "sequence", "window"].map(|name| line[name].as_u64());
    let told: Vec<_> = records.iter().map(told).collect();
    assert_eq!(told, [[1, 1, 20, 0], [2, 1, 21, 1]].map(|numbers| numbers.map(Some)));
    let kinds = tool(&["dump", "--json", "--operations"], dir).json_lines();
    let kinds: Vec<_> = kinds.iter().filter_map(|line| line["entry_kind"].as_str()).collect();
    assert_eq!(kinds, ["barrier", "sessions", "outcomes", "sessions"]);
}

#[test]
fn directory_with_only_a_log_can_be_inspected() {
    let node = node();
    let log = node.path().join("log");
    let printed = tool(&["verify"], &log);
    assert_eq!(printed.code, 0, "{printed:?}");
    assert!(!printed.out.contains("snapshot"), "{}", printed.out);
    assert_eq!(tool(&["dump"], &log).out, tool(&["dump"], node.path()).out);
    assert_eq!(tool(&["list", "--json"], &log).json()["snapshots"], json!([]));
}

#[test]
fn node_that_has_never_started_needs_no_log() {
    let temp = tempfile::tempdir().unwrap();
    drop(DataDirectory::open(Arc::new(RealDisk), temp.path(), &expected(), 1).unwrap());
    let printed = tool(&["verify"], temp.path());
    assert_eq!(printed.code, 0, "{printed:?}");
    assert!(printed.out.contains("no node has started from here yet"), "{}", printed.out);
    assert_eq!(tool(&["verify", "--json"], temp.path()).json()["log"], Value::Null);
    for command in ["list", "dump"] {
        assert_eq!(tool(&[command], temp.path()).code, 0);
    }
}

#[test]
fn tool_ends_quietly_when_its_reader_closes_the_pipe() {
    let node = node();
    let log = Log::open(Arc::new(RealDisk), &node.path().join("log"), &options()).unwrap().group(0);
    (61..=500).for_each(|raft_index| log.append(vec![command(raft_index)], durable()).unwrap());
    let run = |arguments: &[&str]| {
        let mut child = Command::new(TOOL)
            .args(arguments)
            .arg(node.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::with_capacity(16, child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let ended = child.wait_with_output().unwrap();
        (ended.status.code(), String::from_utf8(ended.stderr).unwrap(), line)
    };
    for arguments in [&["dump", "--operations"][..], &["dump", "--json"], &["dump"]] {
        assert!(
            tool(arguments, node.path()).out.len() > 128 << 10,
            "the output must be larger than any pipe's buffer"
        );
        let (code, errors, line) = run(arguments);
        assert_eq!((code, errors.as_str()), (Some(0), ""), "{arguments:?}");
        assert!(!line.is_empty());
    }
}

#[test]
fn exit_code_is_right_even_if_nobody_reads_the_output() {
    let node = node();
    tear(node.path());
    let mut child = Command::new(TOOL).arg("verify").arg(node.path()).stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

#[test]
fn dump_prints_each_record_once_although_it_was_written_forward() {
    let node = node();
    let log = Log::open(Arc::new(RealDisk), &node.path().join("log"), &options()).unwrap();
    let files =
        GroupFiles::new(log.clone(), Arc::new(RealDisk), &node.path().join("snapshots"), Default::default());
    let (mut saw_both, mut saw_erase) = (false, false);
    log.group(2).append(vec![barrier(), command(1), command(2)], durable()).unwrap();
    log.group(3).append(vec![barrier(), command(1)], durable()).unwrap();
    files.erase_log(3, durable());
    // A copy of the first segment stands for a removal that has not happened yet.
    for raft_index in 61..=100 {
        let oldest = segments(node.path()).remove(0);
        let bytes = fs::read(&oldest).unwrap();
        log.group(0).append(vec![command(raft_index)], durable()).unwrap();
        log.group(0).purge(EntryId::new(1, raft_index)).unwrap();
        if segments(node.path())[0] == oldest {
            continue;
        }
        for is_removed in [false, true] {
            if is_removed { fs::remove_file(&oldest) } else { fs::write(&oldest, &bytes) }.unwrap();
            let lines = tool(&["dump", "--operations", "--json"], node.path()).json_lines();
            let count = |group: u32, kind: &str| {
                lines.iter().filter(|line| line["group"] == group && line["kind"] == kind).count()
            };
            saw_both |= count(2, "forward") > 0 && count(2, "record") == 4;
            saw_erase |= count(3, "erase") == 1;
            let records = tool(&["dump", "--json"], node.path()).json_lines();
            let further = records.iter().filter(|record| record["group"] != 0);
            assert_eq!(
                further.map(|record| record["log_index"].as_u64().unwrap()).collect::<Vec<_>>(),
                [1, 2]
            );
        }
    }
    assert!(saw_both && saw_erase);
}
