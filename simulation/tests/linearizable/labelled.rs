//! Checks histories with known results from porcupine's test data. Some histories come from Jepsen tests of a real store. The other
//! histories come from a store of strings.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use lovebird_simulation::linearizable::models::{Keyed, Register, RegisterInput, RegisterOutput};
use lovebird_simulation::linearizable::{Model, Operation, STEPS_MAX, Verdict, check, replay};

/// Numbers of the Jepsen histories that are linearizable. There is no history 95.
const LINEARIZABLE: [u32; 23] =
    [2, 5, 7, 18, 25, 31, 38, 45, 48, 49, 51, 53, 56, 67, 75, 76, 80, 87, 92, 98, 100, 101, 102];

/// The folder with porcupine's test data, in cargo's copy of its sources.
fn test_data() -> PathBuf {
    let output = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let version = output("rustc", &["-vV"]);
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let arguments = [
        "metadata",
        "--format-version=1",
        "--locked",
        "--filter-platform",
        host,
        "--manifest-path",
        manifest,
    ];
    let metadata: serde_json::Value = serde_json::from_str(&output(env!("CARGO"), &arguments)).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let package = packages.iter().find(|package| package["name"] == "porcupine-rs").unwrap();
    PathBuf::from(package["manifest_path"].as_str().unwrap()).with_file_name("test_data")
}

type RegisterOp = Operation<RegisterInput<Option<u64>>, RegisterOutput<Option<u64>>>;

/// Reads a history of one register, which is empty at first. Each line is one event. It has the client's number, the kind of event, the
/// operation and its values.
fn jepsen(text: &str) -> Vec<RegisterOp> {
    let mut history: Vec<RegisterOp> = Vec::new();
    let mut under_way = BTreeMap::new();
    for (at, line) in text.lines().enumerate() {
        let Some((_, event)) = line.split_once("jepsen.util - ") else { continue };
        let fields: Vec<&str> =
            event.split_whitespace().map(|field| field.trim_matches(['[', ']'])).collect();
        let Ok(client) = fields[0].parse::<u64>() else { continue };
        let number = |field: usize| fields[field].parse::<u64>().ok();
        match (fields[1], fields[2]) {
            (":invoke", operation) => {
                let input = match operation {
                    ":read" => RegisterInput::Read,
                    ":write" => RegisterInput::Write(number(3)),
                    ":cas" => RegisterInput::CompareAndSet { expected: number(3), new: number(4) },
                    other => panic!("no operation is called {other}"),
                };
                under_way.insert(client, history.len());
                history.push(Operation { client, called: at as u64, input, returned: None });
            }
            (":ok" | ":fail", _) if fields.contains(&":timed-out") => {}
            (outcome @ (":ok" | ":fail"), operation) => {
                let output = match operation {
                    ":read" => RegisterOutput::Value(number(3)),
                    ":write" => RegisterOutput::Written,
                    _ => RegisterOutput::Set(outcome == ":ok"),
                };
                history[under_way[&client]].returned = Some((at as u64, output));
            }
            _ => {}
        }
    }
    history
}

#[test]
fn a_store_under_jepsen() {
    let (data, start) = (test_data().join("jepsen"), Instant::now());
    let (mut wrong, mut linearizable, mut operations) = (Vec::new(), 0, 0);
    let model = Register { initial: None };
    for number in (0..=102).filter(|number| *number != 95) {
        let history = jepsen(&fs::read_to_string(data.join(format!("etcd_{number:03}.log"))).unwrap());
        operations += history.len();
        match check(&model, &history, STEPS_MAX) {
            Verdict::Linearizable(order) => {
                replay(&model, &history, &order).unwrap();
                linearizable += 1;
                wrong.extend((!LINEARIZABLE.contains(&number)).then_some(number));
            }
            Verdict::Not(_) => wrong.extend(LINEARIZABLE.contains(&number).then_some(number)),
            Verdict::GaveUp(at) => panic!("gave up on history {number}: {}", at.message(&history)),
        }
    }
    assert!(wrong.is_empty(), "these are labelled otherwise: {wrong:?}");
    println!(
        "measured: 102 histories of {operations} operations, {linearizable} of them linearizable, in {:?}",
        start.elapsed()
    );
}

/// A store of strings under keys. Clients append text to these strings.
struct Strings;

#[derive(Clone, Debug, PartialEq, Eq)]
enum StringInput {
    Get,
    Put(String),
    Append(String),
}

impl Model for Strings {
    type State = String;
    type Input = StringInput;
    type Output = Option<String>;
    type Part = ();

    fn part(&self, _: &StringInput) {}

    fn initial(&self, (): &()) -> String {
        String::new()
    }

    fn step(&self, state: &String, input: &StringInput, output: Option<&Option<String>>) -> Option<String> {
        match (input, output) {
            (StringInput::Get, Some(Some(value))) => (value == state).then(|| state.clone()),
            (StringInput::Get, _) => Some(state.clone()),
            (StringInput::Put(value), _) => Some(value.clone()),
            (StringInput::Append(value), _) => Some(format!("{state}{value}")),
        }
    }

    fn is_read_only(&self, input: &StringInput, _: Option<&Option<String>>) -> bool {
        *input == StringInput::Get
    }
}

type StringOp = Operation<(String, StringInput), Option<String>>;

fn strings(text: &str) -> Vec<StringOp> {
    let mut history: Vec<StringOp> = Vec::new();
    let mut under_way = BTreeMap::new();
    for (at, line) in text.lines().enumerate() {
        let quoted: Vec<&str> = line.split('"').collect();
        let (key, value) = (quoted[1].to_owned(), quoted.get(3).map(|value| (*value).to_owned()));
        let client: u64 = line.split([' ', ',']).nth(1).unwrap().parse().unwrap();
        if line.contains(":type :invoke") {
            let ask = match value {
                None => StringInput::Get,
                Some(value) if line.contains(":f :put") => StringInput::Put(value),
                Some(value) => StringInput::Append(value),
            };
            under_way.insert(client, history.len());
            history.push(Operation { client, called: at as u64, input: (key, ask), returned: None });
        } else {
            let operation = &mut history[under_way[&client]];
            let output = value.filter(|_| operation.input.1 == StringInput::Get);
            operation.returned = Some((at as u64, output));
        }
    }
    history
}

#[test]
#[ignore = "slow"]
fn a_store_of_strings() {
    let data = test_data().join("kv");
    let model = Keyed::new(Strings);
    for (name, linearizable) in [
        ("c01-ok", true),
        ("c01-bad", false),
        ("c10-ok", true),
        ("c10-bad", false),
        ("c50-ok", true),
        ("c50-bad", false),
    ] {
        let history = strings(&fs::read_to_string(data.join(name).with_extension("txt")).unwrap());
        let start = Instant::now();
        match check(&model, &history, STEPS_MAX) {
            Verdict::Linearizable(order) => {
                assert!(linearizable, "{name} is labelled as not linearizable");
                replay(&model, &history, &order).unwrap();
            }
            Verdict::Not(contradiction) => {
                assert!(
                    !linearizable,
                    "{name} is labelled as linearizable: {}",
                    contradiction.message(&history)
                );
            }
            Verdict::GaveUp(at) => panic!("gave up on {name}: {}", at.message(&history)),
        }
        println!("measured: {name}, {} operations, in {:?}", history.len(), start.elapsed());
    }
}
