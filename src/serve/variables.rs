//! Turns environment variables into flags. A variable that nobody knows stops the start.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, ArgAction, Command};

use super::mistakes::refuse;

const PREFIX: &str = "LOVEBIRD_";

/// These flags have no variable. A forgotten `LOVEBIRD_FRESH` would delete the data at each start.
const WITHOUT_VARIABLE: [&str; 2] = ["fresh", "until-stdin-ends"];

/// Has the flags that the launcher passes on to a node.
pub(super) const FROM_LAUNCHER: &str = "LOVEBIRD_FROM_LAUNCHER";

/// These variables are no flags, but the launcher, the plain check, the test of schemas or the tool reads them.
const OF_OTHERS: [&str; 6] = [
    FROM_LAUNCHER,
    "LOVEBIRD_CHECK_SEED",
    "LOVEBIRD_CHECK_COMMANDS",
    "LOVEBIRD_SCHEMAS",
    "LOVEBIRD_S3_SEND_CHECKSUM",
    "LOVEBIRD_S3_USE_METADATA",
];

/// Names that begin like this are free for tests.
const OF_TESTS: &str = "LOVEBIRD_TEST_";

/// A known name is suggested if it is at least this similar.
const SIMILARITY_MIN: f32 = 0.6;

/// What the variables have done to a command line.
#[derive(Default)]
pub(super) struct Variables {
    pub(super) used: Vec<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn name_of(flag: &Arg) -> Option<String> {
    let long = flag.get_long().filter(|long| !WITHOUT_VARIABLE.contains(long))?;
    Some(format!("{PREFIX}{}", long.replace('-', "_").to_uppercase()))
}

/// The name and the value of a flag's variable, unless it is empty.
pub(super) fn variable(flag: &Arg) -> Option<(String, String)> {
    let name = name_of(flag)?;
    let value = std::env::var_os(&name)?.into_string().unwrap_or_else(|_| invalid(&name, "UTF-8 text"));
    Some((name, value.trim().to_owned())).filter(|(_, value)| !value.is_empty())
}

fn invalid(variable: &str, expected: &str) -> ! {
    refuse(&format!("invalid {variable}: expected {expected}"))
}

/// The text within a pair of quotes. Docker's `--env-file` passes them on, unlike a shell.
pub(super) fn within_quotes(value: &str) -> Option<&str> {
    let within = |quote| value.strip_prefix(quote)?.strip_suffix(quote).filter(|text| !text.contains(quote));
    within('"').or(within('\''))
}

impl Variables {
    /// Appends a flag for each variable whose flag is not given. `own` has the program's own flags.
    pub(super) fn add(command: &Command, own: &Command, arguments: &mut Vec<OsString>) -> Variables {
        let mut variables = Variables::default();
        for flag in command.get_arguments() {
            if let Some((name, value)) = variable(flag).filter(|_| !is_given(flag, arguments)) {
                // Data belongs to the exact name of its cluster, and only the program knows what its flags take.
                let is_free_text = flag.get_id() == "cluster" || own.get_arguments().any(|own| own == flag);
                arguments.extend(variables.arguments(flag, &name, &value, is_free_text));
                variables.used.push(name);
            }
        }
        variables
    }

    fn arguments(&mut self, flag: &Arg, name: &str, value: &str, is_free_text: bool) -> Vec<OsString> {
        let long = format!("--{}", flag.get_long().unwrap_or_default());
        let with = |value: &str| OsString::from(format!("{long}={value}"));
        let value = self.unquote(name, value, is_free_text);
        if value.contains(" #") {
            self.warnings.push(format!("the text after # in {name} is a part of its value, and no comment"));
        }
        match (flag.get_action(), &*value.to_lowercase()) {
            (_, "") => Vec::new(),
            (ArgAction::Append, _) => {
                let parts = value.split(',').map(str::trim).filter(|part| !part.is_empty());
                parts.map(|part| with(self.unquote(name, part, is_free_text))).collect()
            }
            (ArgAction::Set, _) => vec![with(value)],
            (_, "1" | "true" | "yes" | "on") => vec![long.into()],
            (_, "0" | "false" | "no" | "off") => Vec::new(),
            _ => invalid(name, "true or false"),
        }
    }

    fn unquote<'a>(&mut self, name: &str, value: &'a str, is_free_text: bool) -> &'a str {
        let Some(bare) = within_quotes(value) else { return value };
        if is_free_text {
            self.warnings.push(format!("the quotes in {name} are a part of its value"));
        } else if let Ok(path) = Path::new(value).canonicalize() {
            self.warnings.push(format!(
                "{name} counts with its quotes, because {} exists. To use {bare}, stop the node, and move that there",
                path.display()
            ));
        } else {
            return bare;
        }
        value
    }

    /// Ends the process if a variable looks like one of Lovebird's, but is none. Warns of those that only `node` reads, and
    /// `command` does not.
    pub(super) fn check_names(&mut self, command: &Command, node: &Command) {
        let of_node: Vec<String> = node.get_arguments().filter_map(name_of).collect();
        let mut unknown = Vec::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            let value = value.to_string_lossy();
            if value.trim().is_empty() || is_of_others(&name, &value) {
                continue;
            }
            if !of_node.contains(&name) {
                unknown.extend(complaint(&name, &of_node));
            } else if !command.get_arguments().filter_map(name_of).any(|known| known == name) {
                self.warnings.push(format!(
                    "the server ignores the variable {name}: only the command `node` reads it"
                ));
            }
        }
        if !unknown.is_empty() {
            refuse(&unknown.join("\nerror: "));
        }
    }
}

/// Whether another part of Lovebird reads this variable, or Kubernetes sets it for a service such as `lovebird` or `lovebird-nodes`.
fn is_of_others(name: &str, value: &str) -> bool {
    let is_protocol = |word: &str| ["TCP", "UDP", "SCTP"].contains(&&*word.to_uppercase());
    let words: Vec<&str> = name.split('_').collect();
    let is_of_kubernetes = words.windows(2).any(|pair| matches!(pair, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(|three| three[0] == "PORT" && is_protocol(three[2]))
        || name.ends_with("_PORT") && value.split_once("://").is_some_and(|(scheme, _)| is_protocol(scheme));
    is_of_kubernetes || OF_OTHERS.contains(&name) || name.starts_with(OF_TESTS)
}

/// What to say about an unknown variable. `None` if it is not meant for Lovebird.
fn complaint(name: &str, known: &[String]) -> Option<String> {
    // An env file may add a byte order mark, spaces, or `export`. If its line lacks the `=`, the name runs on into the value.
    let tidy = name.to_uppercase().replace('-', "_").replace("EXPORT ", "").replace('\u{feff}', "");
    let rest = tidy.trim_start().strip_prefix(PREFIX)?;
    let ending = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
    let endings: Vec<&str> =
        known.iter().map(String::as_str).chain(OF_OTHERS).map(|name| &name[PREFIX.len()..]).collect();
    let advice = match similar::get_close_matches(ending, &endings, 1, SIMILARITY_MIN).first() {
        _ if ending == "FRESH" => {
            "--fresh has none, because it would delete the data at each start".to_owned()
        }
        Some(close) if *close == ending => {
            format!("write exactly {PREFIX}{close}=VALUE, with nothing before it")
        }
        Some(close) => format!("did you mean {PREFIX}{close}?"),
        None => "unset it. `node --help` lists the flags that have one".to_owned(),
    };
    Some(format!("unknown variable {PREFIX}{ending}: {advice}"))
}

fn is_given(flag: &Arg, arguments: &[OsString]) -> bool {
    let long = flag.get_long().map(|long| format!("--{long}"));
    let short = flag.get_short().map(|short| format!("-{short}"));
    arguments.iter().map(|given| given.to_string_lossy()).any(|given| {
        given.split('=').next() == long.as_deref()
            || short.as_ref().is_some_and(|short| given.starts_with(short))
    })
}
