//! The tool that keeps an archive, through kills and outages.

use std::fs;
use std::path::Path;
use std::process::Command;

use lovebird_core::ports::transport::backups::HOLD_TIME;
use lovebird_tests::harness::http::Http;
use lovebird_tests::harness::wait::within;
use lovebird_tests::harness::{Cluster, ports, until};
use lovebird_tests::own_process::with_own_mounts;

use super::{FOLLOW, catch_up, destroy, events, follow, import, objects, place, restore, stop};
use crate::support::{at, files, json, run, spawn};

#[test]
#[ignore = "slow"]
fn an_archive_continues_after_a_kill_of_the_tool_and_of_its_node() {
    let mut cluster = Cluster::start_shared(3, &["--groups", "3"]);
    let variables = ["a", "b", "c", "d"];
    let add =
        |cluster: &Cluster| variables.map(|name| cluster.propose_with_retries(2, &format!("{name}+=1")).1);
    let read = |cluster: &Cluster| variables.map(|name| cluster.read(1, name).1);
    add(&cluster);
    let mut tool = follow(&cluster, "");
    let early = add(&cluster);
    let time = catch_up(&tool);
    let bases = events(&tool, &["base"]);
    add(&cluster);
    tool.kill();
    add(&cluster);

    let tool = follow(&cluster, "");
    assert_eq!(events(&tool, &["base"]), bases, "the state is not copied again");
    cluster.node(1).kill();
    let late = add(&cluster);
    catch_up(&tool);
    stop(tool);
    assert!(!files(place(&cluster).as_ref()).concat().contains("scratch"));
    json(&format!("backups {} --check", place(&cluster)));

    restore(&mut cluster, "");
    assert_eq!(read(&cluster), late);
    restore(&mut cluster, &format!("--until {time}"));
    assert_eq!(read(&cluster), early);
    destroy(&mut cluster);
    let refused = run(&format!("{} --until 1", import(&cluster, &place(&cluster)))).refused();
    assert!(refused.contains("group"), "{refused}");
}

#[test]
#[ignore = "slow"]
fn old_points_expire_and_the_others_stay_whole() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let tool = follow(&cluster, "--base-every 500ms --keep-for 1s");
    let first = events(&tool, &["point"])[0]["time"].as_str().unwrap().to_owned();
    let last = until("points expire", || {
        let written = cluster.propose(1, "x+=1");
        catch_up(&tool);
        events(&tool, &["expired"]).pop().map(|_| written)
    });
    stop(tool);
    let listed = json(&format!("backups {} --check", place(&cluster)));
    assert!(listed["backups"][0]["from"].as_str().unwrap() > first.as_str(), "{listed}");
    destroy(&mut cluster);
    let refused = run(&format!("{} --until {first}", import(&cluster, &place(&cluster)))).refused();
    assert!(refused.contains(listed["backups"][0]["from"].as_str().unwrap()), "{refused}");
    restore(&mut cluster, "");
    assert_eq!(cluster.read(1, "x"), last);
}

#[test]
#[ignore = "slow"]
fn a_run_without_the_flag_expires_points_only_by_the_retention_that_the_archive_remembers() {
    let cluster = Cluster::start_shared(1, &[]);
    stop(follow(&cluster, "--keep-for 1s"));
    let tool = follow(&cluster, "");
    // Both runs write to the same output.
    let before = events(&tool, &["expired"]).len();
    until("points expire", || {
        cluster.propose(1, "x+=1");
        catch_up(&tool);
        (events(&tool, &["expired"]).len() > before).then_some(())
    });
    stop(tool);
}

#[test]
fn an_archive_keeps_its_last_retention_and_everything_if_that_is_unknown() {
    const DAY: f64 = 86_400.0;
    let cluster = Cluster::start_shared(1, &[]);
    let folder = Path::new(&place(&cluster)).join("retention");
    let keep = || {};
    let forget = || fs::remove_dir_all(&folder).unwrap();
    let damage = || objects(&folder).iter().for_each(|object| fs::write(object, "damaged").unwrap());
    type Run<'a> = (&'a str, &'a dyn Fn(), &'a str, Option<f64>);
    let runs: [Run; 10] = [
        ("a new archive", &keep, "", Some(7.0 * DAY)),
        ("its default", &keep, "", Some(7.0 * DAY)),
        ("a longer time", &keep, "--keep-for forever", None),
        ("that time", &keep, "", None),
        ("a shorter time", &keep, "--keep-for 30d", Some(30.0 * DAY)),
        ("that shorter time", &keep, "", Some(30.0 * DAY)),
        ("a damaged record", &damage, "", None),
        ("a new record", &keep, "--keep-for 2d", Some(2.0 * DAY)),
        ("that record", &keep, "", Some(2.0 * DAY)),
        ("an archive of release 0.2.4", &forget, "", None),
    ];
    for (case, prepare, flags, seconds) in runs {
        prepare();
        let tool = follow(&cluster, flags);
        let start = events(&tool, &["start"]).pop().unwrap();
        assert_eq!(start["keep_for_seconds"].as_f64(), seconds, "{case}");
        stop(tool);
    }
}

#[test]
#[ignore = "slow"]
fn the_age_shows_an_outage_even_after_a_restart_of_the_tool() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let http = Http::new(ports::free_address());
    let age = || {
        let text = http.get_text("/metrics").ok()?;
        text.lines().find_map(|line| {
            line.strip_prefix("lovebird_archive_restore_point_age_seconds ")?.parse::<f64>().ok()
        })
    };
    let flags = format!("--every 100ms --patience 1 --metrics {} {}", http.address(), at(&cluster, &[1]));
    let command = format!("export --follow --out {} {flags}", place(&cluster));
    let mut tool = spawn(&cluster, &command);
    until("there is a point", || tool.output().find("is up to date"));
    cluster.kill_all();
    until("the tool warns", || tool.output().find("cannot add a restore point"));
    assert!(!tool.output().contains("timed out"), "{}", tool.output());
    let before = until("the age grows", || age().filter(|age| *age > 1.0));
    tool.kill();
    let tool = spawn(&cluster, &command);
    assert!(until("the metrics are served", age) > before);
    cluster.start_all();
    until("the age falls", || age().filter(|age| *age < 1.0));
    stop(tool);
}

#[test]
#[ignore = "slow"]
fn the_tool_starts_on_a_full_archive() {
    with_own_mounts(|| {
        let mut cluster = Cluster::stopped_shared(1, &[]);
        let place = place(&cluster);
        fs::create_dir(&place).unwrap();
        assert!(
            Command::new("mount")
                .args(["-t", "tmpfs", "-o", "size=1m", "none", &place])
                .status()
                .unwrap()
                .success()
        );
        let command = format!("{FOLLOW} --out {place} {}", at(&cluster, &[1]));
        let tool = spawn(&cluster, &command);
        until("the tool has tried the place", || events(&tool, &["start"]).pop());
        stop(tool);
        assert!(run(&import(&cluster, &place)).refused().contains("has no restore point"));

        let filler = format!("{place}/filler");
        fs::write(&filler, vec![0; 2 << 20]).unwrap_err();
        cluster.start_all();
        let tool = spawn(&cluster, &command);
        until("the tool warns", || tool.output().find("No space left"));
        fs::remove_file(filler).unwrap();
        catch_up(&tool);
        stop(tool);
        assert!(Command::new("umount").arg(&place).status().unwrap().success());
    });
}

#[test]
#[ignore = "slow"]
fn the_nodes_keep_no_log_for_a_tool_that_was_stopped() {
    let cluster = Cluster::start_shared(1, &["--history-hours", "0", "--keep-records", "0"]);
    cluster.propose(1, "x+=1");
    // After its first point, this tool has no cut in flight that could renew the hold.
    let node = at(&cluster, &[1]);
    let tool = spawn(&cluster, &format!("export --follow --every 1h --out {} {node}", place(&cluster)));
    until("there is a point", || tool.output().find("is up to date"));
    stop(tool);
    let (index, _) = cluster.propose(1, "x+=1");
    json(&format!("snapshot {node}"));
    let is_purged = || (cluster.http(1).get("/status").ok()?.body["first"].as_u64()? > index).then_some(());
    assert!(within(HOLD_TIME / 2, is_purged).is_some());
}

#[test]
fn mistakes_in_the_command_line_end_the_tool_at_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let file = file.path().display();
    let export = |flags: &str| run(&format!("export --node {} {flags}", ports::free_address()));
    assert!(export(&format!("--follow --out {file}")).refused().contains(&file.to_string()));
    assert!(export("--follow --out s3:/bucket").refused().contains("s3://BUCKET/PREFIX"));
    assert!(export("--out s3://bucket").refused().contains("add --follow"));
    for flags in ["--follow", "--keep-for 1d --out", "--follow --keep 3 --out", "--follow --keep-for 7 --out"]
    {
        assert_eq!(export(&format!("{flags} {file}")).code, 2, "{flags}");
    }
}
