//! Turns environment variables into flags. Each is understood, refused, or named in a warning.

use std::ffi::OsString;
use std::path::Path;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command};

const PREFIX: &str = "LOVEBIRD_";

/// These flags have no variable. A forgotten `LOVEBIRD_FRESH` would delete the data at each start.
const WITHOUT_VARIABLE: [&str; 2] = ["fresh", "until-stdin-ends"];

/// After the prefix, these begin the variables of tests, of the tool, and of a Kubernetes service named `lovebird`.
const OF_OTHERS: [&str; 5] = ["CHECK_", "TEST_", "S3_", "SERVICE_", "PORT"];

/// A known name is suggested if it is at least this similar.
const SIMILARITY_MIN: f32 = 0.6;

/// What the variables have done to a command line.
#[derive(Default)]
pub(super) struct Variables {
    pub(super) used: Vec<String>,
    pub(super) warnings: Vec<String>,
}

fn name_of(flag: &Arg) -> Option<String> {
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
    clap::Error::raw(ErrorKind::InvalidValue, format!("invalid {variable}: expected {expected}\n")).exit()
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

    /// Warns of each variable that looks like one of Lovebird's, but means nothing to this command.
    pub(super) fn warn_of_unknown(&mut self, command: &Command, node: &Command) {
        let of_node: Vec<String> = node.get_arguments().filter_map(name_of).collect();
        let endings: Vec<&str> = of_node.iter().map(|name| &name[PREFIX.len()..]).collect();
        for name in std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()) {
            // An env file may add a byte order mark, spaces, or `export`.
            let tidy =
                name.to_uppercase().replace('-', "_").replace("EXPORT ", "").replace(['\u{feff}', ' '], "");
            let Some(ending) = tidy.strip_prefix(PREFIX) else { continue };
            if command.get_arguments().filter_map(name_of).any(|known| known == name)
                || OF_OTHERS.iter().any(|start| ending.starts_with(start))
            {
                continue;
            }
            let advice = match similar::get_close_matches(ending, &endings, 1, SIMILARITY_MIN).first() {
                _ if of_node.contains(&name) => "only the command `node` reads it".to_owned(),
                Some(close) => format!("did you mean {PREFIX}{close}?"),
                None => "`node --help` lists the flags that have one".to_owned(),
            };
            self.warnings.push(format!("the server ignores the variable {name:?}: {advice}"));
        }
    }
}

fn is_given(flag: &Arg, arguments: &[OsString]) -> bool {
    let long = flag.get_long().map(|long| format!("--{long}"));
    let short = flag.get_short().map(|short| format!("-{short}"));
    arguments.iter().map(|given| given.to_string_lossy()).any(|given| {
        given.split('=').next() == long.as_deref()
            || short.as_ref().is_some_and(|short| given.starts_with(short))
    })
}
