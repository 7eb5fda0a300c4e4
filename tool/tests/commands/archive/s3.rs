//! An archive in a real S3 server on loopback. `.ci/run s3` sets `LOVEBIRD_TEST_MINIO` to the server's program, and
//! `LOVEBIRD_TEST_S3_TOOL` to a tool with the feature `s3`.
//!
//! Both programs get an environment of their own. The tool always has keys and a loopback endpoint, so it has no
//! reason to ask anybody else.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::{Cluster, ports, until};

use super::s3_proxy::Proxy;
use super::{FOLLOW, catch_up, destroy, import, start_alone, stop};
use crate::support::{ToolOutput, at, finish, run_program};

const USER: &str = "tester";
const SECRET: &str = "only-for-this-test";
const PLACE: &str = "s3://bucket/some/prefix";

struct Server {
    address: String,
    folder: PathBuf,
}

impl Server {
    /// Starts a server with an empty bucket.
    fn create(cluster: &Cluster) -> (Server, Process) {
        let server = Server { address: ports::free_address(), folder: cluster.directory().join("s3") };
        fs::create_dir(&server.folder).unwrap();
        let process = server.start();
        until("the bucket is created", || server.request("PUT", "bucket"));
        (server, process)
    }

    fn start(&self) -> Process {
        let folder = self.folder.display();
        let program = env::var("LOVEBIRD_TEST_MINIO").unwrap();
        let line = format!(
            "-i HOME={folder} MINIO_ROOT_USER={USER} MINIO_ROOT_PASSWORD={SECRET} MINIO_UPDATE=off \
             MINIO_CALLHOME_ENABLE=off MINIO_BROWSER=off {program} server --quiet --address {} {folder}/data",
            self.address
        );
        let process = self.spawn(&line, "server.log");
        until("the server answers", || self.request("GET", ""));
        process
    }

    fn spawn(&self, line: &str, log: &str) -> Process {
        Process::start("env", line.split_whitespace(), &self.folder.join(log))
    }

    fn request(&self, method: &str, path: &str) -> Option<String> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method]);
        curl.args(["--user", &format!("{USER}:{SECRET}"), &format!("http://{}/{path}", self.address)]);
        let output = finish(curl);
        (output.code == 0).then_some(output.out)
    }

    /// The name of each object, followed by its time and its hash.
    fn objects(&self) -> BTreeSet<String> {
        let list = self.request("GET", "bucket").unwrap();
        list.split("<Key>").skip(1).map(|rest| rest.split_once("</ETag>").unwrap().0.to_owned()).collect()
    }

    /// The arguments of `env` that run the tool. `settings` replace the right ones.
    fn tool_line(&self, settings: &str, arguments: &str) -> String {
        format!(
            "-i TMPDIR={} AWS_ENDPOINT_URL=http://{} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID={USER} \
             AWS_SECRET_ACCESS_KEY={SECRET} {settings} {} {arguments}",
            self.folder.display(),
            self.address,
            env::var("LOVEBIRD_TEST_S3_TOOL").unwrap()
        )
    }

    fn tool(&self, settings: &str, arguments: &str) -> ToolOutput {
        run_program("env", &self.tool_line(settings, arguments))
    }

    fn follow(&self, cluster: &Cluster, flags: &str, log: &str) -> Process {
        let tool = self.spawn(&self.tool_line("", &format!("{} {flags}", export(cluster, PLACE))), log);
        catch_up(&tool);
        tool
    }

    /// Checks the archive, restores it, and returns the value of `x`.
    fn restore(&self, cluster: &mut Cluster, flags: &str) -> i64 {
        self.tool("", &format!("backups {PLACE} --check")).done();
        destroy(cluster);
        self.tool("", &format!("{} {flags}", import(cluster, PLACE))).done();
        start_alone(cluster);
        cluster.read(1, "x").1
    }
}

fn export(cluster: &Cluster, place: &str) -> String {
    format!("{FOLLOW} --out {place} {}", at(cluster, &[1]))
}

#[track_caller]
fn assert_refused(output: ToolOutput, reason: &str) {
    let error = output.refused();
    assert!(error.contains(reason) && !error.contains(SECRET), "{error}");
}

#[test]
#[ignore = "needs an S3 server; `.ci/run s3` runs it"]
fn an_archive_outlasts_an_outage_and_a_missing_piece_is_named() {
    let mut cluster = Cluster::start_shared(1, &["--groups", "2"]);
    let (server, mut process) = Server::create(&cluster);
    let tool = server.follow(&cluster, "", "tool.log");
    cluster.propose(1, "x+=7");
    let time = catch_up(&tool);

    process.kill();
    cluster.propose(1, "x*=2");
    assert_refused(server.tool("", &export(&cluster, PLACE)), "cannot be reached");
    assert_refused(server.tool("", &import(&cluster, PLACE)), "cannot be reached");
    until("the tool warns", || tool.output().find("cannot be reached"));
    cluster.propose(1, "x*=3");
    let _process = server.start();
    catch_up(&tool);
    stop(tool);
    assert_eq!(server.restore(&mut cluster, ""), 42);
    assert_eq!(server.restore(&mut cluster, &format!("--until {time}")), 7);

    let objects = server.objects();
    let mut names = objects.iter().filter_map(|object| object.split('<').next());
    let piece = names.find(|name| name.contains("/snapshots/")).unwrap();
    server.request("DELETE", &format!("bucket/{piece}")).unwrap();
    destroy(&mut cluster);
    assert_refused(server.tool("", &import(&cluster, PLACE)), piece.rsplit('/').next().unwrap());
    assert!(!cluster.node(1).data.exists());
    assert!(server.tool("", &format!("backups {PLACE} --check")).out.contains("DAMAGED"));
}

#[test]
#[ignore = "needs an S3 server; `.ci/run s3` runs it"]
fn wrong_settings_end_each_command_and_write_nothing() {
    let cluster = Cluster::stopped_shared(1, &[]);
    let (server, _process) = Server::create(&cluster);
    for (settings, place, reason) in [
        ("AWS_SECRET_ACCESS_KEY=wrong", PLACE, "SignatureDoesNotMatch"),
        ("AWS_ACCESS_KEY_ID=nobody", PLACE, "InvalidAccessKeyId"),
        ("AWS_SECRET_ACCESS_KEY=", PLACE, "there are no credentials"),
        ("AWS_ALLOW_HTTP=false", PLACE, "is not encrypted"),
        ("", "s3://other", "NoSuchBucket"),
    ] {
        for command in [export(&cluster, place), import(&cluster, place), format!("backups {place}")] {
            assert_refused(server.tool(settings, &command), reason);
        }
    }
    assert!(server.objects().is_empty());
}

#[test]
#[ignore = "needs an S3 server; `.ci/run s3` runs it"]
fn two_tools_overwrite_nothing_and_old_objects_expire() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let (server, _process) = Server::create(&cluster);
    let first = server.follow(&cluster, "", "first.log");
    let mut seen = server.objects();
    let second = server.follow(&cluster, "", "second.log");
    for _ in 0..4 {
        cluster.propose(1, "x+=1");
        catch_up(&first);
        seen.extend(server.objects());
    }
    stop(first);
    stop(second);
    let names: BTreeSet<_> = seen.iter().map(|object| object.split('<').next()).collect();
    assert_eq!(names.len(), seen.len(), "an object has changed: {seen:?}");
    server.tool("", &format!("backups {PLACE} --check")).done();

    let old = server.objects();
    let tool = server.follow(&cluster, "--base-every 500ms --keep-for 1s", "third.log");
    let last = until("only the notice is left of the old objects", || {
        let (_, value) = cluster.propose(1, "x+=1");
        catch_up(&tool);
        (server.objects().intersection(&old).count() == 1).then_some(value)
    });
    stop(tool);
    assert_eq!(server.restore(&mut cluster, ""), last);
}

#[test]
#[ignore = "needs an S3 server; `.ci/run s3` runs it"]
fn a_reset_a_timeout_a_conflict_or_a_false_error_costs_one_request() {
    let mut cluster = Cluster::start_shared(1, &["--groups", "4"]);
    let (server, _process) = Server::create(&cluster);
    let proxy = Proxy::start(server.address.clone());
    let settings = format!("AWS_ENDPOINT_URL=http://{} AWS_TIMEOUT=5s", proxy.address);
    let tool = server.spawn(&server.tool_line(&settings, &export(&cluster, PLACE)), "tool.log");
    for _ in 0..5 {
        cluster.propose(1, "x+=1");
        catch_up(&tool);
    }
    let output = tool.output();
    stop(tool);
    assert!(!output.contains("\"error\""), "{output}");
    let mut writes = proxy.writes.lock().unwrap().clone();
    // The tool writes its notice once more, to check that the server refuses to overwrite.
    *writes.get_mut("/bucket/some/prefix/lovebird-archive.txt").unwrap() -= 1;
    assert!(writes.values().all(|count| *count <= 2), "{writes:#?}");
    // The first group, the directory and the four shards have one snapshot each.
    assert_eq!(writes.keys().filter(|path| path.contains("/snapshots/")).count(), 6, "{writes:#?}");
    assert_eq!(server.restore(&mut cluster, ""), 5);
}

#[test]
#[ignore = "needs an S3 server; `.ci/run s3` runs it"]
fn each_object_has_the_checksum_that_object_lock_requires() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let (server, _process) = Server::create(&cluster);
    let proxy = Proxy::start(server.address.clone());
    let settings = format!("AWS_ENDPOINT_URL=http://{} AWS_TIMEOUT=5s", proxy.address);
    let without = format!("{settings} LOVEBIRD_S3_SEND_CHECKSUM=false");
    assert_refused(server.tool(&without, &export(&cluster, PLACE)), "400 Bad Request");

    cluster.propose(1, "x+=7");
    let tool = server.spawn(&server.tool_line(&settings, &export(&cluster, PLACE)), "tool.log");
    catch_up(&tool);
    stop(tool);
    assert_eq!(server.restore(&mut cluster, ""), 7);
}
