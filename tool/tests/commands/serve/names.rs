//! Each flag and variable of each program: a misspelt name stops the start, and no error shows a value.

use std::path::Path;

use super::*;
use crate::support::{ToolOutput, finish};

const SECRET: &str = "hunterTwo";

/// Runs a program whose command line lacks something, so that it cannot start.
fn attempt(program: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> ToolOutput {
    let mut command = Command::new(program);
    command
        .args(arguments.iter().filter(|word| !word.is_empty()))
        .env_clear()
        .envs(variables.iter().copied());
    finish(command)
}

/// The long flags in the help of a command. The empty command is the launcher.
fn flags_of(program: &Path, command: &str) -> Vec<String> {
    let help = attempt(program, &[command, "--help"], &[]).done();
    // The lines of a description are indented further.
    let flags = help.lines().filter_map(|line| line.strip_prefix("      --")?.split([' ', '[']).next());
    flags.map(|flag| format!("--{flag}")).collect()
}

fn variable_of(flag: &str) -> String {
    format!("LOVEBIRD_{}", flag[2..].replace('-', "_").to_uppercase())
}

/// Calls `check` with each program, command and flag. A flag that all servers share is checked only in the first.
fn for_each_flag(check: impl Fn(&Path, &str, &str)) {
    let mut seen = std::collections::BTreeSet::new();
    for program in servers() {
        for command in ["", "node", "init", "reshape"] {
            for flag in flags_of(&program, command) {
                if seen.insert((command, flag.clone())) {
                    check(&program, command, &flag);
                }
            }
        }
    }
    assert!(seen.contains(&("node", "--tenant-secret-file".to_owned())), "{seen:?}");
}

#[test]
#[ignore = "slow"]
fn a_misspelt_flag_is_refused_with_the_right_one() {
    let check = |program: &Path, command: &str, flag: &str| {
        let ended = attempt(program, &[command, &format!("{flag}x")], &[]);
        let names_it = ended.err.contains(&format!("similar argument exists: '{flag}'"));
        assert!(ended.code == 2 && names_it, "{program:?} {command} {flag}: {ended:?}");
    };
    for_each_flag(check);

    let tool = Path::new(env!("CARGO_BIN_EXE_lovebird"));
    let help = attempt(tool, &["--help"], &[]).done();
    let commands = help.split("Commands:\n").nth(1).unwrap().lines().take_while(|line| !line.is_empty());
    let commands = commands.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for command in commands.filter(|command| !["", "help"].contains(command)) {
        flags_of(tool, command).iter().for_each(|flag| check(tool, command, flag));
    }
}

#[test]
fn a_misspelt_variable_is_refused_with_the_right_one() {
    for program in servers() {
        let flags = flags_of(&program, "node");
        let known: Vec<String> =
            flags.iter().filter(|flag| *flag != "--fresh").map(|flag| variable_of(flag)).collect();
        let misspelt: Vec<String> = known.iter().map(|name| format!("{name}X")).collect();
        let variables: Vec<_> = misspelt.iter().map(|name| (name.as_str(), "1")).collect();
        for command in ["node", "init", "reshape", "history"] {
            let ended = attempt(&program, &[command], &variables);
            for name in &known {
                let line = format!("unknown variable {name}X: did you mean {name}?");
                assert!(ended.code == 2 && ended.err.contains(&line), "{program:?} {command}: {ended:?}");
            }
        }
    }
    let tool = Path::new(env!("CARGO_BIN_EXE_lovebird"));
    let ended = attempt(tool, &["members"], &[("LOVEBIRD_S3_SEND_CHECKSUMS", "false")]);
    assert!(ended.code == 2 && ended.err.contains("has LOVEBIRD_S3_SEND_CHECKSUM"), "{ended:?}");
}

#[test]
fn only_the_variables_of_others_pass() {
    let cases = [
        ("LOVEBIRD_TENANT_SECRET", "file", Some("did you mean LOVEBIRD_TENANT_SECRET_FILE?")),
        ("\u{feff}lovebird_zone", "a", Some("write exactly LOVEBIRD_ZONE=")),
        ("LOVEBIRD_ZONE: hunterTwo", "a", Some("write exactly LOVEBIRD_ZONE=")),
        ("LOVEBIRD_FRESH", "1", Some("--fresh has none")),
        ("LOVEBIRD_PORT", "8001", Some("unknown variable LOVEBIRD_PORT")),
        ("LOVEBIRD_CHECK_SEEDS", "1", Some("did you mean LOVEBIRD_CHECK_SEED?")),
        ("LOVEBIRD_UNSET", "", None),
        ("LOVEBIRD_CHECK_SEED", "1", None),
        ("LOVEBIRD_SCHEMAS", "update", None),
        ("LOVEBIRD_S3_SEND_CHECKSUM", "false", None),
        ("LOVEBIRD_TEST_ANYTHING", "1", None),
        // Kubernetes sets these for the services `lovebird` and `lovebird-nodes`.
        ("LOVEBIRD_PORT", "tcp://127.0.0.1:8001", None),
        ("LOVEBIRD_SERVICE_HOST", "127.0.0.1", None),
        ("LOVEBIRD_SERVICE_PORT_HTTPS", "8001", None),
        ("LOVEBIRD_PORT_8001_TCP_ADDR", "127.0.0.1", None),
        ("LOVEBIRD_NODES_PORT", "tcp://127.0.0.1:7001", None),
        ("LOVEBIRD_NODES_SERVICE_PORT", "7001", None),
        ("LOVEBIRD_NODES_PORT_7001_TCP", "tcp://127.0.0.1:7001", None),
    ];
    for (name, value, complaint) in cases {
        let error = attempt(&example("log-server"), &["node"], &[(name, value)]).err;
        let expected = complaint.unwrap_or("required arguments were not provided");
        assert!(error.contains(expected) && !error.contains(SECRET), "{name}: {error}");
    }
}

#[test]
#[ignore = "slow"]
fn no_error_and_no_help_shows_a_value() {
    let value = format!("htps://ada:{SECRET}@127.0.0.1/a b");
    for_each_flag(|program, command, flag| {
        let variable = variable_of(flag);
        let variables = [(variable.as_str(), value.as_str())];
        let mut outputs = vec![
            attempt(program, &[command, &format!("{flag}={value}"), "--wrong"], &[]),
            attempt(program, &[command, &format!("{flag}=1={value}"), "--wrong"], &[]),
            attempt(program, &[command, &format!("{flag}x={value}")], &[]),
            attempt(program, &[command, flag, "1", &value, "--wrong"], &[]),
        ];
        if command == "node" {
            outputs.extend(["node", "help", "--help"].map(|word| attempt(program, &[word], &variables)));
        }
        let shown = format!("{outputs:#?}");
        assert!(!shown.contains(SECRET), "{program:?} {command} {flag}: {shown}");
    });
}

#[test]
#[ignore = "slow"]
fn a_programs_own_flag_cannot_take_the_place_of_one_of_the_servers() {
    let program = program::named("own_flags");
    for command in ["", "node", "reshape"] {
        for flag in
            flags_of(&program, command).iter().filter(|flag| !["--own", "--token"].contains(&flag.as_str()))
        {
            let ended = attempt(&program, &[command, "--wrong"], &[("OWN_FLAG", &flag[2..])]);
            let names_it = ended.err.contains(&format!("own flag {flag} has the name"));
            assert!(ended.code == 2 && names_it, "{command} {flag}: {ended:?}");
        }
    }
    // Only `reshape` has this flag, so the nodes run.
    assert_eq!(attempt(&program, &["node", "--help"], &[("OWN_FLAG", "scratch")]).code, 0);
}
