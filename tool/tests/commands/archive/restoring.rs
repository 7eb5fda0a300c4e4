//! Going back to a moment.

use std::fs;
use std::process::Command;

use lovebird_tests::harness::{Cluster, WAIT_TIMEOUT, program};
use lovebird_tests::own_process::with_own_mounts;
use serde_json::json;

use super::{catch_up, destroy, follow, import, objects, place, restore, start_alone, stop};
use crate::support::{address, at, files, json, run};
use crate::tls::{increment, service::Arithmetic};

/// Follows "Undo a mistake" in `docs/backups.md`.
#[test]
#[ignore = "slow"]
fn a_delete_without_where_is_undone() {
    let mut cluster = Cluster::stopped_shared(1, &[]);
    cluster.node(1).program = program::arithmetic().with_file_name("../sql-service");
    start_alone(&mut cluster);
    let sql = |cluster: &Cluster, path: &str, statement: &str| {
        cluster.http(1).post(path, json!([statement]).to_string()).unwrap().body["results"][0].take()
    };
    let execute =
        |cluster: &Cluster, statement| sql(cluster, "/db/execute", statement)["rows_affected"].take();
    let rows = |cluster: &Cluster| sql(cluster, "/db/query", "SELECT * FROM birds")["values"].take();
    let insert = "INSERT INTO birds VALUES (random(), CURRENT_TIMESTAMP)";
    execute(&cluster, "CREATE TABLE birds (ring, seen)");
    execute(&cluster, insert);
    let tool = follow(&cluster, "");
    execute(&cluster, insert);
    let before = rows(&cluster);
    let time = catch_up(&tool);
    assert_eq!(execute(&cluster, "DELETE FROM birds"), 2);
    catch_up(&tool);

    let answer = restore(&mut cluster, &format!("--until {time}"));
    assert!(answer["time"].as_str().unwrap() <= time.as_str(), "{answer}");
    assert!(answer["next_time"].as_str().unwrap() > time.as_str(), "{answer}");
    assert_eq!(rows(&cluster), before);

    // The same process now archives the new cluster, beside the old one.
    assert_eq!(execute(&cluster, insert), 1);
    let after = rows(&cluster);
    catch_up(&tool);
    stop(tool);
    let listed = json(&format!("backups {} --check", place(&cluster)))["backups"].take();
    assert_eq!(listed.as_array().unwrap().len(), 2);
    assert_eq!(listed[0]["name"], answer["archive"]);
    assert!(answer["ends_earlier"].is_null());
    let newest = restore(&mut cluster, "--until 22000101T000000Z");
    assert_eq!(newest["ends_earlier"], true);
    assert_eq!(newest["earlier_archives"], json!([answer["archive"]]));
    assert_eq!(rows(&cluster), after);
}

#[test]
#[ignore = "slow"]
fn an_index_inside_a_batch_is_restored() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let tool = follow(&cluster, "");
    // On one thread, all commands are queued before the first one is sent.
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client =
            lovebird::connect::<Arithmetic>("test", [address(&cluster, 1)]).with_timeout(WAIT_TIMEOUT);
        futures_util::future::try_join_all((0..200).map(|_| client.propose(increment()))).await.unwrap();
    });
    catch_up(&tool);
    stop(tool);
    let times = [150, 151].map(|index| {
        let mut answer = restore(&mut cluster, &format!("--until {index}"));
        assert_eq!(answer["last_index"], index);
        assert_eq!(cluster.propose(1, &format!("{}+=0", increment().name)), (index + 1, index as i64));
        answer["time"].take()
    });
    assert_eq!(times[0], times[1], "the records of a batch share their time");
    destroy(&mut cluster);
    let refused = run(&format!("{} --until 201", import(&cluster, &place(&cluster)))).refused();
    assert!(refused.contains("200"), "{refused}");
}

/// A stopped cluster whose archive has two commands, in two restore points.
fn archived(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_shared(1, flags);
    let tool = follow(&cluster, "");
    for statement in ["x+=7", "x*=6"] {
        cluster.propose(1, statement);
        catch_up(&tool);
    }
    stop(tool);
    cluster.kill_all();
    cluster
}

#[test]
#[ignore = "slow"]
fn each_missing_or_damaged_piece_is_noticed() {
    let mut cluster = archived(&[]);
    let import = import(&cluster, &place(&cluster));
    let check = format!("backups {} --check", place(&cluster));
    let in_use = run(&import).refused();
    assert!(in_use.contains("belongs to node 1") && !in_use.contains("Fetching"), "{in_use}");
    destroy(&mut cluster);
    let before = files(cluster.directory());
    let name = json(&check)["backups"][0]["name"].take();
    let mut refusals = 0;
    let mut try_import = || {
        let output = run(&import);
        if output.code == 0 {
            // The last point does not need this object.
            assert!(output.out.contains("up to log index 2"), "{output:?}");
            return fs::remove_dir_all(&cluster.nodes[0].data).unwrap();
        }
        refusals += 1;
        assert!(output.refused().contains("error: cannot"));
        assert!(!cluster.nodes[0].data.exists());
        assert_eq!(run(&check).code, 1);
    };
    let all = objects(format!("{}/{}", place(&cluster), name.as_str().unwrap()));
    let newest = all.iter().rfind(|object| object.parent().unwrap().ends_with("points"));
    for object in &all {
        let whole = fs::read(object).unwrap();
        let mut damaged = whole.clone();
        damaged[whole.len() / 2] ^= 1;
        fs::write(object, damaged).unwrap();
        assert!(run(&check).out.contains("DAMAGED"), "{object:?}");
        try_import();
        // Without its newest point, an archive only ends earlier.
        if Some(object) != newest {
            fs::remove_file(object).unwrap();
            try_import();
        }
        fs::write(object, whole).unwrap();
    }
    assert!(refusals >= 5, "{refusals} of {all:?}");
    assert_eq!(files(cluster.directory()), before);
    json(&check);
}

#[test]
#[ignore = "slow"]
fn a_restore_to_a_time_never_passes_over_a_lost_point() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let tool = follow(&cluster, "");
    let times = ["x+=1"; 3].map(|statement| {
        cluster.propose(1, statement);
        catch_up(&tool)
    });
    stop(tool);
    destroy(&mut cluster);
    let import = import(&cluster, &place(&cluster));
    let check = format!("backups {} --check", place(&cluster));
    let try_import = |time: &str| {
        let answer = json(&format!("{import} --until {time}"));
        fs::remove_dir_all(&cluster.nodes[0].data).unwrap();
        answer
    };
    let wanted = try_import(&times[1]);
    assert_eq!(wanted["last_index"], 2);
    let points = objects(format!("{}/{}/points", place(&cluster), wanted["archive"].as_str().unwrap()));
    let file = &points[wanted["point"].as_u64().unwrap() as usize - 1];

    for is_deleted in [false, true] {
        if is_deleted { fs::remove_file(file) } else { fs::write(file, "damaged") }.unwrap();
        let refused = run(&format!("{import} --until {}", times[1])).refused();
        let advised =
            refused.split_once("give its own time, ").expect(&refused).1.split(". ").next().unwrap();
        assert_eq!(try_import(advised)["time"], advised);
        assert_eq!(try_import(&times[2])["last_index"], 3);
        assert_eq!(run(&format!("{check} --since {}", times[1])).code, 1);
        assert_eq!(run(&format!("{check} --since {}", times[2])).code, 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_primary_backup_service_is_restored_into_the_only_writable_volume() {
    with_own_mounts(|| {
        let mut cluster = archived(&["--mode", "primary-backup"]);
        let top = cluster.directory().to_owned();
        let shell = |script| {
            assert!(Command::new("sh").args(["-ec", script]).current_dir(&top).status().unwrap().success())
        };
        shell("mkdir root; mount -t tmpfs none root; mkdir root/data; mount -t tmpfs none root/data");
        shell("mkdir root/data/lost+found; mount -o remount,ro root");
        shell("mount --bind archive archive; mount -o remount,bind,ro archive");
        json(&format!("backups {} --check", place(&cluster)));
        cluster.node(1).data = top.join("root/data");
        json(&import(&cluster, &place(&cluster)));
        assert!(!top.join("root/data/aside").exists());
        start_alone(&mut cluster);
        assert_eq!(cluster.read(1, "x"), (2, 42));
        cluster.kill_all();
        shell("umount root/data root archive");
    });
}

#[test]
#[ignore = "slow"]
fn ordinary_backups_are_listed_and_checked() {
    let cluster = Cluster::start_shared(1, &["--groups", "2"]);
    cluster.propose(1, "x+=1");
    let export = format!("export --out {} {}", place(&cluster), at(&cluster, &[1]));
    let first = json(&export);
    json(&export);
    let list = format!("backups {}", place(&cluster));
    assert_eq!(json(&list)["backups"][0]["until"].as_str().unwrap(), first["time"]);
    let folder = first["file"].as_str().unwrap();
    assert!(run(&format!("{} --until 1", import(&cluster, folder))).refused().contains("is no archive"));

    let file = format!("{folder}/group-2.records");
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(file, bytes).unwrap();
    let checked = run(&format!("{list} --check"));
    assert_eq!(checked.code, 1);
    assert!(
        ["DAMAGED", "verified", "group-2.records"].iter().all(|text| checked.out.contains(text)),
        "{checked:?}"
    );
}

#[test]
#[ignore = "slow"]
fn the_other_groups_are_restored_on_request_if_one_has_lost_its_snapshot() {
    let mut cluster = archived(&["--groups", "2"]);
    let import = import(&cluster, &place(&cluster));
    let mut required = 0;
    let mut salvaged = 0;
    for part in
        objects(place(&cluster)).iter().filter(|object| object.parent().unwrap().ends_with("snapshots"))
    {
        destroy(&mut cluster);
        let whole = fs::read(part).unwrap();
        fs::remove_file(part).unwrap();
        let outcome = run(&import);
        // The archive may have taken a second snapshot of a group, and then the newest point needs only that one.
        if outcome.code != 0 {
            assert!(outcome.refused().contains("is missing"));
            required += 1;
            salvaged +=
                run(&format!("{import} --lose-missing-groups")).out.matches("could not be restored").count();
        }
        fs::write(part, whole).unwrap();
    }
    assert_eq!(required, 4, "each group needs one snapshot");
    assert_eq!(salvaged, 2, "group 0 and the directory are always required");
}

#[test]
#[ignore = "slow"]
fn a_file_that_cannot_be_read_is_not_called_damaged() {
    let cluster = Cluster::start_shared(1, &["--groups", "1"]);
    stop(follow(&cluster, ""));
    json(&format!("export --out {} {}", place(&cluster), at(&cluster, &[1])));
    let all = objects(place(&cluster));
    let list = format!("backups {}", place(&cluster));
    for part in ["/plans/", "/points/", "group-0.snapshot", "group-0.records", "backup.json"] {
        let file = all.iter().find(|file| file.to_str().unwrap().contains(part)).unwrap();
        let aside = cluster.directory().join("aside");
        fs::rename(file, &aside).unwrap();
        // Not even root can read a link to itself.
        std::os::unix::fs::symlink(file, file).unwrap();
        for output in [run(&list), run(&format!("{list} --check"))] {
            let said = format!("{}{}", output.out, output.err).to_lowercase();
            assert!(output.code == 1 && said.contains("cannot read") && !said.contains("damaged"), "{said}");
        }
        fs::rename(aside, file).unwrap();
    }
}
