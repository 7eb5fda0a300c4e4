//! Tests the HTML page of a run.
#![cfg(not(madsim))]

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use lovebird_simulation::trace::explain::{Heading, page};
use lovebird_simulation::trace::{Event, EventKind, Stage, Transition};
use serde_json::Value;

const MS: u64 = 1_000_000;

fn heading() -> Heading {
    Heading {
        title: "Seed 17".to_owned(),
        facts: vec![
            ("model".to_owned(), "state machine".to_owned()),
            ("nodes".to_owned(), "3".to_owned()),
            ("violations".to_owned(), "2".to_owned()),
            ("again".to_owned(), "cargo simulate run 17".to_owned()),
        ],
    }
}

/// An invented run. Its events are in the order of time.
#[derive(Default)]
struct Trace {
    events: Vec<Event>,
    /// State of a small random generator (Knuth's constants). The random numbers make the picture less regular.
    rng_state: u64,
}

impl Trace {
    fn push(&mut self, at_nanos: u64, kind: EventKind, detail: &str) {
        self.events.push(Event { at_nanos, kind, detail: detail.to_owned() });
    }

    fn below(&mut self, sides: u64) -> u64 {
        self.rng_state =
            self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.rng_state >> 33) % sides
    }

    fn message(&mut self, at: u64, from: u64, to: u64, kind: &'static str, lost: bool) {
        let arrival_nanos = (!lost).then_some(at + 300_000 + self.below(2 * MS));
        let bytes = 60 + self.below(4_000);
        self.push(at, EventKind::Message { from, to, kind: kind.into(), bytes, arrival_nanos }, "");
    }

    fn fault(&mut self, at: u64, kind: &'static str, nodes: &[u64], detail: &str) {
        self.push(at, EventKind::Fault { kind: kind.into(), nodes: nodes.to_vec() }, detail);
    }

    fn lifecycle(&mut self, at: u64, node: u64, run: u64, transition: Transition) {
        self.push(at, EventKind::Lifecycle { node, run, transition }, "");
    }

    fn status(&mut self, at: u64, node: u64, role: &'static str, term: u64, committed: u64) {
        let applied = committed.saturating_sub(self.below(3));
        self.push(at, EventKind::Status { node, role: role.into(), term, committed, applied }, "");
    }
}

/// Twenty seconds of a cluster with three nodes. The first leader is killed after 6 seconds, and starts again after 9 seconds. Node 3 is
/// cut off after 11 seconds, and can reach the other nodes again after 14 seconds. After 12 seconds, a read returns an old state.
fn run() -> Trace {
    let mut trace = Trace::default();
    for node in 1..=3 {
        trace.lifecycle(node * 7 * MS, node, 1, Transition::Start);
        trace.lifecycle(node * 11 * MS + 20 * MS, node, 1, Transition::Ready);
    }
    let (mut index, mut operation) = (0, 0);
    for tick in 20..4_000 {
        let at = tick * 5 * MS;
        let is_down = (1_200..1_800).contains(&tick);
        let (leader, term) = if tick < 1_200 { (1, 2) } else { (2, 4) };
        let followers: Vec<u64> =
            (1..=3).filter(|node| *node != leader && !(is_down && *node == 1)).collect();
        events_of(&mut trace, tick, at);
        if (1_200..1_260).contains(&tick) {
            continue;
        }
        index += 1;
        for &node in &followers {
            let is_cut = (2_200..2_800).contains(&tick) && node == 3;
            trace.message(at, leader, node, "append", is_cut);
            if !is_cut {
                trace.message(at + MS, node, leader, "append reply", trace.events.len() % 97 == 0);
                let kind = EventKind::Apply {
                    node,
                    run: 1,
                    index,
                    digest: index.wrapping_mul(0x9E37_79B9_7F4A_7C15),
                };
                trace.push(at + 4 * MS, kind, "");
            }
            trace.push(at + MS, EventKind::Sync { node, duration_nanos: 400_000 + 10_000 * (tick % 90) }, "");
        }
        if tick % 40 == 0 {
            trace.status(at, leader, "leader", term, index);
            followers.iter().for_each(|node| trace.status(at, *node, "follower", term, index));
        }
        client(&mut trace, &mut operation, at, index);
    }
    trace
}

/// The faults and their consequences.
fn events_of(trace: &mut Trace, tick: u64, at: u64) {
    match tick {
        20 => {
            trace.status(at, 1, "leader", 2, 0);
            trace.status(at, 2, "follower", 2, 0);
            trace.status(at, 3, "follower", 2, 0);
        }
        1_200 => {
            trace.fault(at, "kill of the leader", &[1], "of node 1");
            trace.lifecycle(at, 1, 1, Transition::Killed);
        }
        1_240 => {
            trace.status(at, 2, "candidate", 4, 1_180);
            trace.message(at, 2, 1, "vote", true);
            trace.message(at, 2, 3, "vote", false);
            trace.message(at + 3 * MS, 3, 2, "vote reply", false);
        }
        1_260 => trace.status(at, 2, "leader", 4, 1_180),
        1_800 => {
            trace.fault(at, "restart", &[1], "");
            trace.lifecycle(at, 1, 2, Transition::Start);
            trace.lifecycle(at + 80 * MS, 1, 2, Transition::Ready);
            let kind = EventKind::Restore { node: 1, run: 2, index: 1_000, digest: 0xbeef };
            trace.push(at + 85 * MS, kind, "");
        }
        2_200 => trace.fault(at, "isolate", &[3], "both ways"),
        2_400 => {
            let kind = EventKind::Violation { invariant: "linearizable reads".into(), nodes: vec![3] };
            trace.push(
                at,
                kind,
                "client 102 was told 17 at log index 2201 on node 3, although client 101 had been told log index 2298 before",
            );
        }
        2_800 => trace.fault(at, "rejoin", &[], ""),
        2_900 => trace.fault(at, "cut", &[], "Cut { from: 1, to: 102 }"),
        2_950 => trace.fault(at, "pause", &[1], "Pause { target: Node(1), for_ms: 400 }"),
        3_000 => trace.fault(at, "slow disk", &[2], "SlowDisk { node: 2, sync_ms: 20 }"),
        3_100 => trace.fault(at, "heal", &[], "Heal { from: 1, to: 102 }"),
        3_600 => {
            trace.fault(at, "slow disk", &[2], "SlowDisk { node: 2, sync_ms: 0 }");
            let kind = EventKind::Violation { invariant: "bounded recovery".into(), nodes: vec![] };
            trace.push(at, kind, "nobody answered for 2 s");
        }
        _ => {}
    }
}

fn client(trace: &mut Trace, operation: &mut u64, at: u64, index: u64) {
    for client in [101, 102, 103] {
        if trace.below(8) != 0 {
            continue;
        }
        *operation += 1;
        let number = *operation;
        let kind = ["propose", "read linearizable", "read by lease"][trace.below(3) as usize];
        let push = |trace: &mut Trace, at, kind: &'static str, stage, detail: &str| {
            trace.push(at, EventKind::Operation { client, number, kind: kind.into(), stage }, detail);
        };
        push(trace, at, kind, Stage::Start, "x += 5");
        let stage = match trace.below(20) {
            0 => Stage::Unknown,
            1 => Stage::Failed,
            2 => continue,
            _ => Stage::Succeeded(index),
        };
        let takes = 2 * MS + trace.below(60) * MS;
        push(trace, at + takes, "", stage, "x = 17");
    }
    if index.is_multiple_of(4) {
        trace.push(at, EventKind::Subscription { subscriber: 1, kind: "record".into(), index }, "");
    }
}

/// The JSON in a page.
fn data(page: &str) -> Value {
    let (_, rest) = page.split_once(r#"<script type="application/json" id="run">"#).unwrap();
    let (json, _) = rest.split_once("</script>").unwrap();
    serde_json::from_str(json).unwrap()
}

/// Unpacks the rows, like the page's script.
fn unpack(data: &Value) -> Vec<Event> {
    let word =
        |position: &Value| data["words"][position.as_u64().unwrap() as usize].as_str().unwrap().to_owned();
    let mut at_nanos = 0;
    let mut events = Vec::new();
    for row in data["rows"].as_array().unwrap() {
        at_nanos += row[0].as_u64().unwrap();
        let number = |at: usize| row[at].as_u64().unwrap();
        let text = |at: usize| word(&row[at]).into();
        let nodes = || row[4].as_array().unwrap().iter().map(|node| node.as_u64().unwrap()).collect();
        let digest = || u64::from_str_radix(row[6].as_str().unwrap(), 16).unwrap();
        let transitions = [
            Transition::Start,
            Transition::Ready,
            Transition::Killed,
            Transition::Stopped,
            Transition::Refused,
        ];
        let kind = match number(1) {
            0 => EventKind::Fault { kind: text(3), nodes: nodes() },
            1 => EventKind::Lifecycle {
                node: number(3),
                run: number(4),
                transition: transitions[number(5) as usize],
            },
            2 => EventKind::Status {
                node: number(3),
                role: text(4),
                term: number(5),
                committed: number(6),
                applied: number(7),
            },
            3 => EventKind::Message {
                from: number(3),
                to: number(4),
                kind: text(5),
                bytes: number(6),
                arrival_nanos: row[7].as_u64().map(|takes| at_nanos + takes),
            },
            4 => EventKind::Sync { node: number(3), duration_nanos: number(4) },
            5 => EventKind::Apply { node: number(3), run: number(4), index: number(5), digest: digest() },
            6 => EventKind::Execute { node: number(3), run: number(4), term: number(5) },
            7 => EventKind::Restore { node: number(3), run: number(4), index: number(5), digest: digest() },
            8 => {
                let stage = match number(6) {
                    0 => Stage::Start,
                    1 => Stage::Succeeded(number(7)),
                    2 => Stage::Failed,
                    _ => Stage::Unknown,
                };
                EventKind::Operation { client: number(3), number: number(4), kind: text(5), stage }
            }
            9 => EventKind::Subscription { subscriber: number(3), kind: text(4), index: number(5) },
            _ => EventKind::Violation { invariant: text(3), nodes: nodes() },
        };
        events.push(Event { at_nanos, kind, detail: word(&row[2]) });
    }
    events
}

/// The page is saved in cargo's folder for test files, and you can open it there.
#[test]
fn page_contains_all_events() {
    let Trace { mut events, .. } = run();
    events.push(Event {
        at_nanos: 21_000 * MS,
        kind: EventKind::Execute { node: 2, run: 1, term: 4 },
        detail: String::new(),
    });
    let page = page(&heading(), &events);
    fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("explain.html"), &page).unwrap();
    let data = data(&page);
    assert_eq!(data["title"], "Seed 17");
    assert_eq!(data["facts"][3][1], "cargo simulate run 17");
    events.sort_by_key(|event| event.at_nanos);
    assert_eq!(unpack(&data), events);
    let each = page.len() / events.len();
    println!("measured: {} events make a page of {} KB, {each} bytes each", events.len(), page.len() / 1024);
    assert!(each < 60, "a page of a hundred thousand events has a few megabytes: {each} bytes each");
}

#[test]
fn page_is_self_contained() {
    let page = page(&heading(), &run().events);
    assert!(page.starts_with("<!doctype html>"));
    assert!(page.contains("<title>Seed 17</title>") && page.contains("<h1>Seed 17</h1>"));
    for outside in ["http:", "https:", "src=", "@import", "url(", "<link", "fetch(", "import("] {
        assert!(!page.contains(outside), "the page must load nothing, but has {outside}");
    }
    for markup in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
        assert!(
            !page.contains(markup),
            "a run's texts must never become markup or code, but the page has {markup}"
        );
    }
    assert!(!page.contains("{{"), "every place in the template is filled");
}

#[test]
fn page_may_have_no_events() {
    let page = page(&Heading::default(), &[]);
    assert_eq!(unpack(&data(&page)), []);
}

#[test]
fn hostile_texts_stay_texts() {
    let hostile = "</script><script>alert(1)</script><!-- {{style}} & \u{2028} \" ' \\ </SCRIPT ]]>";
    let heading =
        Heading { title: hostile.to_owned(), facts: vec![(hostile.to_owned(), hostile.to_owned())] };
    let kind = EventKind::Violation { invariant: hostile.to_owned().into(), nodes: vec![1] };
    let events = [Event { at_nanos: 1, kind, detail: hostile.to_owned() }];
    let hostile_page = page(&heading, &events);
    assert_eq!(unpack(&data(&hostile_page)), events);
    assert_eq!(data(&hostile_page)["facts"][0][1], hostile);
    let tags = |page: &str| page.matches("<script").count() + page.to_lowercase().matches("</script").count();
    assert_eq!(tags(&hostile_page), tags(&page(&Heading::default(), &[])));
    assert!(!hostile_page.contains("alert(1)</script>") && !hostile_page.contains("<!--"));
}

#[test]
fn events_are_put_into_the_order_of_time() {
    let event = |at_nanos, node| Event {
        at_nanos,
        kind: EventKind::Sync { node, duration_nanos: 1 },
        detail: String::new(),
    };
    let page = page(&heading(), &[event(5, 1), event(3, 2), event(5, 3), event(0, 4)]);
    assert_eq!(unpack(&data(&page)), [event(0, 4), event(3, 2), event(5, 1), event(5, 3)]);
}

/// Runs the page's script with Node.js. Without Node.js, the test is skipped.
#[test]
fn status_dump_of_a_violation_is_folded() {
    let mut trace = run();
    let kind = EventKind::Violation { invariant: "serves when healed".into(), nodes: vec![] };
    trace.push(12_000 * MS, kind, "node 5 has not served\nStatus 1\nStatus 2");
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("folded.html");
    fs::write(&path, page(&heading(), &trace.events)).unwrap();

    let output = match Command::new("node").args(["-e", include_str!("visible_text.js")]).arg(path).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return eprintln!("skipped: needs Node.js"),
        output => output.unwrap(),
    };
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let visible: Value = serde_json::from_slice(&output.stdout).unwrap();
    for id in ["violations", "list"] {
        let text = visible[id].as_str().unwrap();
        assert!(text.contains("node 5 has not served") && text.contains("2 more lines"), "{id}: {text}");
        assert!(!text.contains("Status 1"), "{id}: {text}");
    }
}
