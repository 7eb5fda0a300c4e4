//! Each flag and variable of each program: a misspelt name stops the start, and no error shows a value.

use std::path::Path;

use super::*;
use crate::support::{ToolOutput, finish};

const SECRET: &str = "hunterTwo";

/// Runs a program whose command line lacks something, so that it cannot start. The first argument may have several words, or none.
fn attempt(program: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> ToolOutput {
    let mut command = Command::new(program);
    command.args(arguments[0].split_whitespace()).args(&arguments[1..]);
    command.env_clear().envs(variables.iter().copied());
    finish(command)
}

/// The long flags in the help of a command. The empty command is the launcher.
fn flags_of(program: &Path, command: &str) -> Vec<String> {
    let help = attempt(program, &[command, "--help"], &[]).done();
    if command == "history" {
        let words = help.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
        return words.filter(|word| word.starts_with("--")).map(str::to_owned).collect();
    }
    // The lines of a description are indented further.
    let flags = help.lines().filter_map(|line| line.strip_prefix("      --")?.split([' ', '[']).next());
    flags.map(|flag| format!("--{flag}")).collect()
}

fn tool() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_lovebird"))
}

/// The commands of the tool below this one, at any depth.
fn commands_below(command: &str) -> Vec<String> {
    let help = attempt(tool(), &[command, "--help"], &[]).done();
    let lines =
        help.split("Commands:\n").nth(1).unwrap_or_default().lines().take_while(|line| !line.is_empty());
    let mut commands = Vec::new();
    for name in lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()) {
        if !["", "help"].contains(&name) {
            let whole = format!("{command} {name}").trim().to_owned();
            commands.extend(commands_below(&whole));
            commands.push(whole);
        }
    }
    commands
}

fn variable_of(flag: &str) -> String {
    format!("LOVEBIRD_{}", flag[2..].replace('-', "_").to_uppercase())
}

/// Calls `check` with each program, command and flag. A flag that all servers share is checked only in the first.
fn for_each_flag(check: impl Fn(&Path, &str, &str)) {
    let mut seen = std::collections::BTreeSet::<(&str, String)>::new();
    for program in servers() {
        // No program adds a flag to the debugger.
        let debugger = seen.is_empty().then_some("history");
        for command in ["", "node", "init", "reshape"].into_iter().chain(debugger) {
            for flag in flags_of(&program, command) {
                if seen.insert((command, flag.clone())) {
                    check(&program, command, &flag);
                }
            }
        }
    }
    for (command, flag) in [("node", "--tenant-secret-file"), ("node", "--webhook"), ("history", "--digests")]
    {
        assert!(seen.contains(&(command, flag.to_owned())), "{seen:?}");
    }

    // A flag that all commands of the tool take is checked only with one.
    let global = flags_of(tool(), "");
    global.iter().for_each(|flag| check(tool(), "members", flag));
    let commands = commands_below("");
    assert!(
        ["import", "feeds reset"].iter().all(|known| commands.iter().any(|it| it == known)),
        "{commands:?}"
    );
    for command in &commands {
        for flag in flags_of(tool(), command).iter().filter(|flag| !global.contains(flag)) {
            check(tool(), command, flag);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_misspelt_flag_is_refused_with_the_right_one() {
    for_each_flag(|program, command, flag| {
        let ended = attempt(program, &[command, &format!("{flag}x")], &[]);
        let names_it = ended.err.contains(&format!("similar argument exists: '{flag}'"));
        assert!(ended.code == 2 && names_it, "{program:?} {command} {flag}: {ended:?}");
    });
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
    for name in ["LOVEBIRD_S3_SEND_CHECKSUM", "LOVEBIRD_S3_USE_METADATA"] {
        let ended = attempt(tool(), &["members"], &[(&format!("{name}X"), "false")]);
        let names_it =
            ended.err.contains(&format!("variable {name}X")) && ended.err.matches(name).count() == 2;
        assert!(ended.code == 2 && names_it, "{ended:?}");
        let ended = attempt(tool(), &["members"], &[(name, SECRET)]);
        assert!(ended.code == 2 && ended.err.contains(&format!("invalid {name}")), "{ended:?}");
        assert!(!ended.err.contains(SECRET), "{ended:?}");
    }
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
fn the_tool_repeats_no_password_in_the_place_of_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let import = format!("import URL --data data --cluster test --id 1 --address {address}");
    for line in [
        "backups URL",
        "export URL",
        "export --out URL",
        "export --follow --out URL",
        "unpack URL out",
        &import,
    ] {
        let line = line.replace("URL", &format!("s3://key:{SECRET}@bucket/backups"));
        let mut command = Command::new(tool());
        command.args(line.split(' ')).arg(format!("--node={address}")).arg("--patience=0");
        command.env_clear().current_dir(folder.path());
        let ended = finish(command);
        assert!(ended.code == 2 && ended.err.contains("a URL with a password"), "{line}: {ended:?}");
        assert!(!format!("{ended:?}").contains(SECRET), "{line}: {ended:?}");
    }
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
