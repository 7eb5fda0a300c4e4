//! The live views: `top`, and the page of `dashboard` in a real browser.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::webhook::Receiver;
use lovebird_tests::harness::{Cluster, Http, Load, WAIT_TIMEOUT, ports, until};
use serde_json::{Value, json};

use crate::groups::nodes::{Nodes, PANIC_ON_NODE_2};
use crate::support::{at, command, run, spawn};

fn start_dashboard(cluster: &Cluster, node: u64) -> (Process, Http) {
    let http = Http::new(ports::free_address());
    let tool = spawn(cluster, &format!("dashboard --listen {} {}", http.address(), at(cluster, &[node])));
    until("the dashboard knows the members", || {
        http.get("/view.json").ok()?.body["nodes"][2]["node"].as_u64()
    });
    (tool, http)
}

#[test]
#[ignore = "slow"]
fn both_views_show_a_dead_node() {
    let mut cluster = Cluster::start_shared(3, &[]);
    let (mut tool, http) = start_dashboard(&cluster, 1);
    cluster.node(1).kill();
    cluster.propose(2, "x+=1");
    until("the view shows it", || {
        let view = http.get("/view.json").unwrap().body;
        let is_shown = view["state"] == "degraded" && view["nodes"][0]["state"] == "down";
        (is_shown && view["nodes"][2]["figures"]["applied"] == 1).then_some(())
    });
    let top = run(&format!("top --once {}", at(&cluster, &[2]))).done();
    assert!(top.contains("Cluster \"test\" is") && top.contains("! node 1: cannot reach"), "{top}");
    assert!(
        run(&format!("top --once --patience 0 {}", at(&cluster, &[1]))).refused().contains("cannot reach")
    );
    assert!(run("dashboard --listen 0.0.0.0:0 --node a:1").refused().contains("add --insecure"));

    let (mut foreign, mut reply) = (TcpStream::connect(http.address()).unwrap(), String::new());
    foreign.write_all(b"GET /view.json HTTP/1.0\r\nHost: attacker.example\r\n\r\n").unwrap();
    foreign.read_to_string(&mut reply).unwrap();
    assert!(reply.starts_with("HTTP/1.0 403"), "{reply}");
    tool.terminate();
    assert!(tool.wait().success());
}

/// With `LOVEBIRD_SCREENSHOT=FILE`, the test also saves a picture of the page.
#[test]
#[ignore = "needs Chromium; `.ci/run clients` runs it"]
fn the_page_shows_the_death_and_the_return_of_the_leader() {
    let mut cluster = Cluster::start(3, &["--snapshot-records", "2000", "--election-ms", "1000"]);
    let (mut tool, http) = start_dashboard(&cluster, 1);
    let mut browser =
        Browser::open(&format!("http://{}/", http.address()), &cluster.directory().join("browser"));
    browser.wait_for(
        "document.querySelectorAll('#lanes tbody').length == 3 && byId('cluster').innerText == 'test'",
    );
    let load = Load::start(&cluster, 4);
    browser.wait_for("parseInt(byId('rate').innerText) > 0 && byId('mean').innerText.endsWith('ms')");
    browser.wait_for(
        "[...document.querySelectorAll('#latency-chart polyline')].some((line) => line.points.length > 10)",
    );
    let leader = cluster.leader();
    cluster.node(leader).kill();
    browser.wait_for(&format!(
        "byId('node-{leader}').innerText.includes('down') && byId('state').innerText == 'degraded'"
    ));
    browser.wait_for(&format!("byId('events').innerText.includes('lost contact with node {leader}')"));
    cluster.node(leader).start();
    browser.wait_for(&format!("byId('events').innerText.includes('node {leader} answers again')"));
    browser.wait_for("byId('summary').innerText.includes('3 of 3')");
    browser.wait_for(
        "performance.getEntriesByType('resource').every(({ name }) => name.endsWith('/view.json'))",
    );
    if let Some(file) = std::env::var_os("LOVEBIRD_SCREENSHOT") {
        browser.wait_for("byId('window').value = 30, performance.now() > 30000");
        browser.screenshot(file.as_ref());
    }
    drop(load);
    tool.kill();
    browser.wait_for("byId('state').innerText == 'disconnected'");
}

/// With `LOVEBIRD_GROUPS_SCREENSHOT=FILE`, the test also saves a picture of the page.
#[test]
#[ignore = "needs Chromium; `.ci/run clients` runs it"]
fn the_page_shows_a_map_of_groups_and_leaders() {
    let mut nodes = Nodes::start(4, 24, Some(3));
    nodes.tool("groups create sessions --machine orders --count 8 --replicas 1").done();
    let address = ports::free_address();
    let line = format!("dashboard --listen {address} --node {}", nodes.cluster.address(1));
    let tool = Process::logged(&mut command(&line), &nodes.path("tool.log"));
    until("the dashboard listens", || tool.output().contains("Ctrl-C").then_some(()));
    let mut browser = Browser::open(&format!("http://{address}/"), &nodes.path("browser"));
    let cells = |state: &str| format!("document.querySelectorAll('#grids .cell.{state}').length");
    browser.wait_for(&format!(
        "{} == 32 && byId('legend').innerText.includes('node 4 leads 8')",
        cells("asleep")
    ));

    let on_node_2 = |number: &u32| nodes.row(&format!("orders/{number}"))["voters"] == json!([1, 2, 3]);
    nodes.add("orders", (0..24).find(on_node_2).unwrap(), PANIC_ON_NODE_2);
    browser.wait_for(&format!("{} == 1 && byId('state').innerText == 'degraded'", cells("stopped")));
    nodes.stop(4);
    browser.wait_for(&format!(
        "{} == 2 && byId('legend').innerText.includes('node 4 leads 0')",
        cells("no_leader")
    ));
    if let Some(file) = std::env::var_os("LOVEBIRD_GROUPS_SCREENSHOT") {
        browser.screenshot(file.as_ref());
    }
}

#[test]
#[ignore = "needs Chromium; `.ci/run clients` runs it"]
fn the_page_shows_a_feed_and_its_error_as_text() {
    let receiver = Receiver::start();
    receiver.answer(500);
    let cluster = Cluster::start_shared(3, &["--webhook", &receiver.url()]);
    let (_tool, http) = start_dashboard(&cluster, 1);
    let mut browser =
        Browser::open(&format!("http://{}/", http.address()), &cluster.directory().join("browser"));
    cluster.propose(1, "x+=1");
    browser.wait_for("['webhook', 'failing', 'Error <b>later</b>'].every((text) => byId('feeds').innerText.includes(text))");
    if let Some(file) = std::env::var_os("LOVEBIRD_FEEDS_SCREENSHOT") {
        browser.screenshot(file.as_ref());
    }
    receiver.answer(200);
    browser.wait_for(
        "byId('feeds').innerText.includes('running') && !byId('feeds').innerText.includes('later')",
    );
}

/// A headless Chromium with one page. It takes commands of the DevTools protocol on the file descriptors 3 and 4.
struct Browser {
    process: Process,
    socket: BufReader<UnixStream>,
    session: Value,
}

impl Browser {
    fn open(url: &str, profile: &Path) -> Browser {
        let (socket, theirs) = UnixStream::pair().unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        std::fs::create_dir(profile).unwrap();
        let flags = "--headless --remote-debugging-pipe --disable-gpu --disable-quic --no-first-run --disable-sync \
                     --disable-background-networking --disable-component-update --no-proxy-server --window-size=1320,1100";
        let process = Process::spawn(
            Command::new("sh")
                .args(["-c", "exec chromium \"$@\" 3<&0 4>&0", "sh"])
                .args(flags.split(' '))
                .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*")
                .arg(format!("--user-data-dir={}", profile.display()))
                .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
                .envs([("HOME", profile), ("TMPDIR", profile)])
                .stdin(OwnedFd::from(theirs))
                .stderr(Stdio::null())
                .process_group(0),
        );
        let mut browser = Browser { process, socket: BufReader::new(socket), session: "".into() };
        let page = browser.call("Target.createTarget", json!({ "url": url }));
        let attached =
            browser.call("Target.attachToTarget", json!({ "targetId": page["targetId"], "flatten": true }));
        browser.session = attached["sessionId"].clone();
        browser
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        let request = json!({ "id": 1, "sessionId": self.session, "method": method, "params": params });
        write!(self.socket.get_mut(), "{request}\0").unwrap();
        loop {
            let message =
                self.socket.by_ref().split(0).next().expect("`chromium` is installed and runs").unwrap();
            let mut message: Value = serde_json::from_slice(&message).unwrap();
            if message["id"] == 1 {
                return message["result"].take();
            }
        }
    }

    /// Waits until a JavaScript expression is true.
    #[track_caller]
    fn wait_for(&mut self, expression: &str) {
        until(expression, || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            (self.call("Runtime.evaluate", json!({ "expression": expression }))["result"]["value"] == true)
                .then_some(())
        });
    }

    fn screenshot(&mut self, file: &Path) {
        let picture = self.call("Page.captureScreenshot", json!({}));
        let file = std::fs::File::create(file).unwrap();
        let mut decoder =
            Command::new("base64").arg("-d").stdin(Stdio::piped()).stdout(file).spawn().unwrap();
        decoder.stdin.take().unwrap().write_all(picture["data"].as_str().unwrap().as_bytes()).unwrap();
        assert!(decoder.wait().unwrap().success());
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.process.kill_group();
    }
}
