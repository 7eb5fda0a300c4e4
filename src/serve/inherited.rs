//! Passes the launcher's flags on to its nodes. Every user of the machine can read a command line, so they travel in a variable.

use std::any::TypeId;
use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::mistakes::refuse;
use super::variables::{FROM_LAUNCHER, name_of};
use crate::security::Secret;

#[derive(Default)]
pub(super) struct Inherited {
    /// The arguments that give a node the same flags.
    arguments: Vec<Secret>,
    /// Those of them that the launcher may print.
    pub(super) shown: Vec<String>,
    /// The variables that stand for the others.
    pub(super) hidden: Vec<String>,
}

impl Inherited {
    /// Takes the values of the flags of `command`. `own` has the program's own flags, and `used` names the variables that have
    /// become flags.
    pub(super) fn of(command: &Command, own: &Command, used: &[String], matches: &ArgMatches) -> Inherited {
        let mut inherited = Inherited::default();
        for flag in command.get_arguments() {
            let arguments = as_given(flag, matches);
            let is_own = own.get_arguments().any(|own| own.get_id() == flag.get_id());
            // A program may keep a secret in a plain string. People put those into variables, and most are connection strings.
            let may_be_secret = |variable: &String| {
                flag.get_value_parser().type_id() == TypeId::of::<Secret>()
                    || used.contains(variable)
                    || arguments.iter().any(|text| text.contains("://") || text.contains("password"))
            };
            match name_of(flag).filter(|variable| is_own && !arguments.is_empty() && may_be_secret(variable))
            {
                Some(variable) => inherited.hidden.push(variable),
                None => inherited.shown.extend(arguments.clone()),
            }
            inherited.arguments.extend(arguments.into_iter().map(Secret::from));
        }
        inherited
    }

    /// The value of [`FROM_LAUNCHER`].
    pub(super) fn encode(&self) -> String {
        serde_json::Value::from_iter(self.arguments.iter().map(Secret::expose)).to_string()
    }

    /// The arguments that a launcher has passed to this process.
    pub(super) fn received() -> Vec<OsString> {
        let Ok(list) = std::env::var(FROM_LAUNCHER) else { return Vec::new() };
        let arguments: Vec<String> = serde_json::from_str(&list)
            .unwrap_or_else(|_| refuse(&format!("only the launcher may set {FROM_LAUNCHER}")));
        arguments.into_iter().map(OsString::from).collect()
    }
}

/// The arguments that give another process the same flag.
fn as_given(flag: &Arg, matches: &ArgMatches) -> Vec<String> {
    let (id, long) = (flag.get_id().as_str(), format!("--{}", flag.get_long().unwrap_or_default()));
    match flag.get_action() {
        _ if matches.value_source(id) != Some(ValueSource::CommandLine) => Vec::new(),
        ArgAction::Set | ArgAction::Append => matches
            .get_raw(id)
            .into_iter()
            .flatten()
            .map(|value| format!("{long}={}", value.display()))
            .collect(),
        ArgAction::Count => vec![long; matches.get_count(id).into()],
        _ => vec![long],
    }
}
