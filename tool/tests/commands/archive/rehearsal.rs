//! `history rehearse`, on the archives and backups of real nodes.

use std::fs;
use std::path::Path;
use std::process::Command;

use lovebird_tests::harness::{Cluster, program};
use serde_json::{Value, json};

use super::{await_events, catch_up, follow, objects, place, stop};
use crate::support::{ToolOutput, at, files, finish, run};

/// Runs a build of a test program, with a temporary folder of its own. It must leave nothing there.
fn rehearse(program: &str, variable: (&str, &str), arguments: &str) -> ToolOutput {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = Command::new(program::named(program));
    command.env(variable.0, variable.1).env("TMPDIR", temporary.path());
    command.args(["history", "rehearse"]).args(arguments.split_whitespace());
    let output = finish(command);
    assert_eq!(files(temporary.path()), [""; 0], "{output:?}");
    output
}

fn savings(build: &str, arguments: &str) -> ToolOutput {
    rehearse("savings", ("SAVINGS_BUILD", build), arguments)
}

#[track_caller]
fn assert_says(output: &ToolOutput, code: i32, words: &[&str]) {
    let text = format!("{}{}", output.out, output.err);
    assert!(
        output.code == code && words.iter().all(|words| text.contains(words)),
        "{code}, {words:?}: {text}"
    );
}

fn start(program: &str, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::of(program, 1, flags);
    cluster.start_all();
    cluster.node(1).wait_for_readiness(200);
    cluster
}

fn send(cluster: &Cluster, command: Value) {
    let reply = cluster.http(1).post("/commands?timeout_ms=30000", command.to_string()).unwrap();
    assert_eq!(reply.status, 200, "{reply:?}");
}

fn file(cluster: &Cluster, name: &str) -> String {
    cluster.directory().join(name).display().to_string()
}

/// The archive begins after record 20, and has the records 21 to 26 with a later base.
fn archived_savings() -> Cluster {
    let mut cluster = start("savings", &[]);
    for number in 0..20 {
        send(&cluster, json!({"Deposit": [format!("saver {number}"), 100]}));
    }
    let tool = follow(&cluster, "--base-every 2s");
    send(&cluster, json!({"Deposit": ["ann", 5000]}));
    send(&cluster, json!({"PayInterest": "ann"}));
    send(&cluster, json!({"Withdraw": ["ann", 8]}));
    send(&cluster, json!({"PayInterest": "ann"}));
    send(&cluster, json!({"Withdraw": ["bob", 1]}));
    send(&cluster, json!({"Deposit": ["bob", 1]}));
    await_events(&tool, &["base"], 2);
    catch_up(&tool);
    stop(tool);
    cluster.kill_all();
    cluster
}

#[test]
#[ignore = "slow"]
fn each_mistake_is_named_with_its_first_record_and_the_unchanged_build_passes() {
    let cluster = archived_savings();
    let (archive, digests) = (place(&cluster), file(&cluster, "digests"));
    let before = objects(&archive);
    assert_says(
        &savings("deployed", &format!("{archive} --write-digests {digests}")),
        0,
        &["6 records of 1 group"],
    );

    let table: [(&str, i32, &[&str]); 11] = [
        ("deployed", 0, &["the replies and events of 6 records", "later snapshot", "agrees with all"]),
        ("next", 0, &["1 group from version 1 to 2", "agrees with all"]),
        ("rounding", 1, &["Record 24 of group 0 has another reply", "PayInterest(\"ann\")", "Credit(5093)"]),
        ("swapped-commands", 1, &["Record 21 of group 0 has another reply", "Withdraw(\"ann\", 5000)"]),
        ("swapped-replies", 1, &["Record 21 of group 0 has another reply. "]),
        ("swapped-tiers", 1, &["another state at record 20", "a variant or a field that has moved"]),
        ("moved-fields", 1, &["Record 25 of group 0 has another reply"]),
        ("early-timer", 1, &["Record 25 of group 0 leaves another state, or another next timer"]),
        ("events", 1, &["Record 22 of group 0 has other events", "event    5050"]),
        ("counter", 1, &["Record 23 of group 0 leaves another state", "Withdraw(\"ann\", 8)"]),
        ("panic", 1, &["Record 25 of group 0 fails", "Withdraw(\"bob\", 1)", "the account is overdrawn"]),
    ];
    for (build, code, words) in table {
        assert_says(&savings(build, &format!("{archive} --digests {digests}")), code, words);
    }

    // Without digests, only a later base can show a difference, and no build passes.
    assert_says(&savings("deployed", &archive), 3, &["later snapshot", "not compared  all replies"]);
    assert_says(&savings("events", &archive), 3, &["not compared  all replies"]);
    assert_says(&savings("counter", &archive), 1, &["than the cluster had", "The cause lies in record"]);
    assert_says(&savings("panic", &archive), 1, &["Record 25 of group 0 fails"]);

    // The wrong build cannot write digests, and the right ones stay.
    let written = fs::read(&digests).unwrap();
    let rewritten = savings("rounding", &format!("{archive} --write-digests {digests}"));
    assert_says(&rewritten, 1, &["with the deployed code"]);
    assert_eq!(fs::read(&digests).unwrap(), written);
    assert!(files(cluster.directory()).iter().all(|name| !name.ends_with(".partial")));
    assert_eq!(objects(&archive), before);
}

#[test]
#[ignore = "slow"]
fn a_comparison_that_has_little_to_go_on_does_not_pass() {
    let mut cluster = start("savings", &["--groups", "2"]);
    let tool = follow(&cluster, "");
    for number in 0..20 {
        send(&cluster, json!({"Deposit": [format!("saver {number}"), 100]}));
    }
    catch_up(&tool);
    stop(tool);
    let backups = file(&cluster, "backups");
    run(&format!("export --out {backups} {}", at(&cluster, &[1]))).done();
    cluster.kill_all();
    let (archive, backup, digests) = (place(&cluster), only_backup(&backups), file(&cluster, "digests"));
    let write =
        |arguments: &str| savings("deployed", &format!("{arguments} --write-digests {digests}")).done();
    let compare = |build: &str, source: &str| savings(build, &format!("{source} --digests {digests}"));

    // The only base is empty, so no build has to read a tier.
    write(&archive);
    assert_says(&compare("deployed", &archive), 0, &["events of 20 records"]);
    assert_says(
        &compare("swapped-tiers", &archive),
        1,
        &["Record 1 of group accounts/0 leaves another state"],
    );

    write(&format!("{archive} --group accounts/0"));
    assert_says(&compare("deployed", &archive), 3, &["group accounts/1, which the digests lack"]);

    write(&backup);
    assert_says(&compare("deployed", &backup), 3, &["rehearse an archive"]);
    assert_says(&compare("deployed", &archive), 3, &["20 records that the digests lack"]);
}

fn only_backup(folder: &str) -> String {
    let mut paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.is_dir()).unwrap().display().to_string()
}

#[test]
#[ignore = "slow"]
fn files_that_are_wrong_or_damaged_never_pass_and_never_blame_the_build() {
    let (cluster, other) = (archived_savings(), archived_savings());
    let (archive, digests) = (place(&cluster), file(&cluster, "digests"));
    let compare = |digests: &str| savings("deployed", &format!("{archive} --digests {digests}"));
    savings("deployed", &format!("{archive} --write-digests {digests}")).done();

    let foreign = file(&other, "digests");
    savings("deployed", &format!("{} --write-digests {foreign}", place(&other))).done();
    assert_says(&compare(&foreign), 2, &["the digests have another record 21"]);

    let (whole, spoiled) = (fs::read(&digests).unwrap(), file(&cluster, "spoiled"));
    for length in [0, 19, whole.len() / 2, whole.len() - 4, whole.len() - 1] {
        fs::write(&spoiled, &whole[..length]).unwrap();
        assert_says(&compare(&spoiled), 2, &["write"]);
    }
    for place in (0..whole.len()).step_by(17) {
        let mut flipped = whole.clone();
        flipped[place] ^= 4;
        fs::write(&spoiled, flipped).unwrap();
        assert_says(&compare(&spoiled), 2, &["write"]);
    }

    let snapshot =
        objects(&archive).into_iter().find(|path| path.parent().unwrap().ends_with("snapshots")).unwrap();
    let data = cluster.nodes[0].data.display().to_string();
    let table = [
        (format!("{archive} --write-digests {}", snapshot.display()), "holds something other than digests"),
        (format!("{archive} --digests {archive}/none"), "cannot read"),
        (format!("{archive} --group orders"), "no group `orders`"),
        (format!("{archive} --each-state 1..5"), "not provided:\n  --write-digests"),
        (format!("{archive} --digests a --write-digests b"), "cannot be used with"),
        (format!("{archive}/none"), "does not exist"),
        (data, "is a data directory"),
        ("s3://bucket/archive".to_owned(), "copy the archive"),
        (String::new(), "not provided:\n  <BACKUP>"),
    ];
    for (arguments, words) in table {
        assert_says(&savings("deployed", &arguments), 2, &[words]);
    }
    fs::write(&snapshot, "damaged").unwrap();
    assert_says(&compare(&digests), 2, &["snapshots/"]);
}

#[test]
#[ignore = "slow"]
fn the_shards_of_both_stores_are_rehearsed_from_an_archive_and_from_a_backup() {
    for store in ["sqlite", "redb"] {
        let ledger = |arguments: &str| rehearse("ledger", ("LOVEBIRD_STORE", store), arguments);
        let mut cluster = start("ledger", &["--store", store, "--groups", "3"]);
        let tool = follow(&cluster, "--base-every 1s");
        for round in 0..2 {
            for number in 0..20 {
                send(&cluster, json!({"account": format!("{round}-{number}"), "bytes": 3000}));
            }
            await_events(&tool, &["base"], 2);
        }
        catch_up(&tool);
        stop(tool);
        let backups = file(&cluster, "backups");
        run(&format!("export --out {backups} {}", at(&cluster, &[1]))).done();
        cluster.kill_all();

        let (archive, digests) = (place(&cluster), file(&cluster, "digests"));
        assert_says(&ledger(&format!("{archive} --write-digests {digests}")), 0, &["40 records of 3 groups"]);
        let compared = ledger(&format!("{archive} --digests {digests}"));
        assert_says(&compared, 0, &["events of 40 records", "later snapshots"]);
        assert!(!compared.out.contains("not compared"), "{compared:?}");
        assert_says(
            &ledger(&format!("{archive} --digests {digests} --group accounts/1")),
            0,
            &["of 1 group"],
        );

        // The backup has the last states, but none of the records.
        let backup = only_backup(&backups);
        let mut homeless = Command::new(program::named("ledger"));
        homeless.env("LOVEBIRD_STORE", store).env("TMPDIR", file(&cluster, "none"));
        homeless.args(["history", "rehearse", &backup]);
        assert_says(&finish(homeless), 2, &["TMPDIR"]);
        assert_says(
            &ledger(&format!("{backup} --digests {digests}")),
            3,
            &["3 states", "which only the digests have"],
        );
        fs::remove_file(Path::new(&backup).join("group-3.snapshot")).unwrap();
        let incomplete = ledger(&format!("{backup} --write-digests {digests}"));
        assert_says(&incomplete, 3, &["accounts/1: the files of this group are missing"]);
        assert_says(&ledger(&backups), 2, &["name one of them"]);
        assert_says(&savings("deployed", &backup), 1, &["fails with the state"]);
    }
}
