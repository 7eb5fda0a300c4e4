//! The debugger's command line. `usage.txt` is its help.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{ArgGroup, Parser, Subcommand};

use super::rehearsal::{Digests, Request};

/// A log index. `None` stands for the last one.
pub(super) type Index = Option<u64>;

#[derive(Debug, PartialEq, Eq, Subcommand)]
pub(super) enum Command {
    #[command(skip)]
    Range,
    #[command(allow_negative_numbers = true)]
    At {
        #[arg(value_parser = index)]
        index: Index,
        query: Option<String>,
    },
    Diff {
        #[arg(value_parser = index)]
        from: Index,
        #[arg(value_parser = index)]
        to: Index,
    },
    /// Without `last`, shows only the record `first`.
    Step {
        #[arg(value_parser = index, default_value = "last")]
        first: Index,
        #[arg(value_parser = index)]
        last: Option<Index>,
    },
    #[command(allow_negative_numbers = true)]
    Blame {
        query: String,
        #[arg(value_parser = index, default_value = "last")]
        last: Index,
    },
    Retry {
        record: PathBuf,
    },
}

/// The place from which the history comes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    Nodes(Vec<String>),
    /// A data directory, and whether to read its log to the end.
    Data(PathBuf, bool),
    File(PathBuf),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Arguments {
    pub(super) command: Command,
    pub(super) place: Place,
    pub(super) group: Option<String>,
    /// The files with the CAs, the certificate and the key.
    pub(super) tls: Option<[String; 3]>,
    pub(super) identities: Option<String>,
}

/// A whole command line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Task {
    Debug(Arguments),
    Rehearse(Request),
}

/// The options may stand anywhere among the words. clap checks no relation between options on both sides of a subcommand, so it reads
/// the words in a second pass.
#[derive(Parser)]
#[command(name = "history", no_binary_name = true, disable_help_flag = true, allow_negative_numbers = true)]
#[command(group = ArgGroup::new("place").args(["node", "data", "file"]))]
#[command(group = ArgGroup::new("debugging").multiple(true)
    .args(["node", "data", "file", "whole_log", "tls_ca", "tls_cert", "tls_key", "tls_identities"]))]
struct Options {
    words: Vec<String>,
    #[arg(long, value_name = "ADDRESS")]
    node: Vec<String>,
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[arg(long, requires = "data", conflicts_with_all = ["node", "file"])]
    whole_log: bool,
    #[arg(long)]
    file: Option<PathBuf>,
    #[arg(long, value_name = "NAME/NUMBER")]
    group: Option<String>,
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<String>,
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<String>,
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_key: Option<String>,
    #[arg(long, value_name = "FILE")]
    tls_identities: Option<String>,
    #[arg(long, value_name = "FILE", conflicts_with = "debugging")]
    write_digests: Option<PathBuf>,
    #[arg(long, value_name = "FILE", conflicts_with_all = ["debugging", "write_digests", "each_state"])]
    digests: Option<PathBuf>,
    #[arg(long, value_name = "FIRST..LAST", value_parser = range)]
    #[arg(requires = "write_digests", conflicts_with = "debugging")]
    each_state: Option<RangeInclusive<u64>>,
}

#[derive(Parser)]
#[command(name = "history", no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
struct Words {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Subcommand)]
enum Verb {
    #[command(flatten)]
    Debug(Command),
    Rehearse {
        backup: PathBuf,
    },
}

impl Task {
    pub(super) fn parse(arguments: Vec<String>) -> Result<Task, clap::Error> {
        let options = Options::try_parse_from(arguments)?;
        let verb = Words::try_parse_from(&options.words)?.verb.unwrap_or(Verb::Debug(Command::Range));
        let place = match (options.data, options.file) {
            (Some(data), _) => Some(Place::Data(data, options.whole_log)),
            (_, Some(file)) => Some(Place::File(file)),
            _ => (!options.node.is_empty()).then_some(Place::Nodes(options.node)),
        };
        let tls = options.tls_ca.zip(options.tls_cert).zip(options.tls_key);
        let tls = tls.map(|((ca, certificate), key)| [ca, certificate, key]);
        let identities = options.tls_identities;
        let group = options.group;
        match (verb, place) {
            (Verb::Debug(command), Some(place)) => {
                Ok(Task::Debug(Arguments { command, place, group, tls, identities }))
            }
            (Verb::Debug(_), None) => Err(clap::Error::raw(
                ErrorKind::MissingRequiredArgument,
                "give one of --node, --data and --file",
            )),
            (Verb::Rehearse { backup }, None) if tls.is_none() && identities.is_none() => {
                let digests =
                    options.write_digests.map(Digests::Write).or(options.digests.map(Digests::Compare));
                let digests = digests.unwrap_or(Digests::None);
                Ok(Task::Rehearse(Request { source: backup, digests, group, each_state: options.each_state }))
            }
            (Verb::Rehearse { .. }, _) => Err(clap::Error::raw(
                ErrorKind::ArgumentConflict,
                "`rehearse` reads only its backup, so it takes no --node, --data, --file or option for TLS",
            )),
        }
    }
}

fn range(text: &str) -> Result<RangeInclusive<u64>, &'static str> {
    let parse = || {
        let (first, last) = text.split_once("..")?;
        Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
    };
    parse().ok_or("expected FIRST..LAST, such as 100..250")
}

fn index(word: &str) -> Result<Index, &'static str> {
    match word {
        "last" => Ok(None),
        _ => word.parse().map(Some).map_err(|_| "expected a log index, or `last`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Task, clap::Error> {
        Task::parse(line.split_whitespace().map(String::from).collect())
    }

    fn debugging(line: &str) -> Arguments {
        let Ok(Task::Debug(arguments)) = parse(line) else { panic!("{line}: {:?}", parse(line)) };
        arguments
    }

    #[test]
    fn each_command_has_its_defaults_and_a_query_may_be_a_negative_number() {
        for (words, command) in [
            ("", Command::Range),
            ("at last", Command::At { index: None, query: None }),
            ("at 7 -5", Command::At { index: Some(7), query: Some("-5".into()) }),
            ("diff 1 last", Command::Diff { from: Some(1), to: None }),
            ("step", Command::Step { first: None, last: None }),
            ("step 3", Command::Step { first: Some(3), last: None }),
            ("step 3 last", Command::Step { first: Some(3), last: Some(None) }),
            ("blame -1.5", Command::Blame { query: "-1.5".into(), last: None }),
            ("blame stock 9", Command::Blame { query: "stock".into(), last: Some(9) }),
            ("retry skips/9", Command::Retry { record: "skips/9".into() }),
        ] {
            assert_eq!(debugging(&format!("{words} --file f")).command, command);
        }
    }

    #[test]
    fn options_stand_anywhere() {
        let arguments = debugging("--node a --tls-key k at --tls-ca=ca 5 --node=b stock --tls-cert c");
        assert_eq!(arguments.command, Command::At { index: Some(5), query: Some("stock".into()) });
        assert_eq!(arguments.place, Place::Nodes(vec!["a".into(), "b".into()]));
        assert_eq!(arguments.tls, Some(["ca", "c", "k"].map(String::from)));
        assert_eq!(debugging("--whole-log step --data d").place, Place::Data("d".into(), true));
        let request = Request {
            source: "b".into(),
            digests: Digests::Write("d".into()),
            group: Some("g/1".into()),
            each_state: Some(1..=5),
        };
        let rehearsal = parse("--group g/1 rehearse b --write-digests d --each-state 1..5");
        assert_eq!(rehearsal.ok(), Some(Task::Rehearse(request)));
    }

    #[test]
    fn no_option_and_no_word_is_ignored() {
        for line in [
            "step",
            "--node a --data d",
            "--node a --whole-log",
            "--node a --tls-ca c --tls-key k",
            "--node a --digests d",
            "--node a --each-state 1..5",
            "--node a diff 1",
            "--node a step 1 2 3",
            "--node a range",
            "rehearse",
            "rehearse b --data d",
            "rehearse b --whole-log",
            "rehearse b --tls-identities i",
            "rehearse b --each-state 1..5",
            "rehearse b --digests d --each-state 1..5",
            "rehearse b --digests d --write-digests e",
            "rehearse b --write-digests d --each-state 5..1",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
