//! The debugger's command line. It is small, and a parser crate would become a dependency of every service.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::rehearsal::{Digests, Request};

/// A log index. `None` stands for the last one.
pub(super) type Index = Option<u64>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Range,
    At { index: Index, query: Option<String> },
    Diff { from: Index, to: Index },
    Step { first: Index, last: Index },
    Blame { query: String, last: Index },
    Retry { record: PathBuf },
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

/// The name of an option, and its value.
type Flag = (String, Result<String, String>);

impl Task {
    pub(super) fn parse(mut arguments: Vec<String>) -> Result<Task, String> {
        let whole_log = arguments.extract_if(.., |argument| argument == "--whole-log").count() > 0;
        let (mut words, mut flags) = (Vec::new(), Vec::new());
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let Some(option) = argument.strip_prefix("--") else {
                words.push(argument);
                continue;
            };
            let (name, value) =
                option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value.to_owned())));
            let value = value.or_else(|| arguments.next()).ok_or_else(|| format!("--{name} needs a value"));
            flags.push((name.to_owned(), value));
        }
        match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["rehearse", ..] if whole_log => Err("--whole-log needs --data".to_owned()),
            ["rehearse", source] => rehearsal(source, flags).map(Task::Rehearse),
            ["rehearse", ..] => Err("`rehearse` needs the path of one backup or archive".to_owned()),
            words => Arguments::parse(words, flags, whole_log).map(Task::Debug),
        }
    }
}

fn rehearsal(source: &str, flags: Vec<Flag>) -> Result<Request, String> {
    let mut request =
        Request { source: source.into(), digests: Digests::None, group: None, each_state: None };
    for (name, value) in flags {
        match &*name {
            "digests" | "write-digests" if request.digests != Digests::None => {
                return Err("give only one of --digests and --write-digests".to_owned());
            }
            "digests" => request.digests = Digests::Compare(value?.into()),
            "write-digests" => request.digests = Digests::Write(value?.into()),
            "group" if request.group.is_some() => return Err("give --group only once".to_owned()),
            "group" => request.group = Some(value?),
            "each-state" => request.each_state = Some(range(&value?)?),
            _ => return Err(format!("`rehearse` has no option --{name}")),
        }
    }
    if request.each_state.is_some() && !matches!(request.digests, Digests::Write(_)) {
        return Err(
            "--each-state needs --write-digests. A comparison takes the states that the digests have"
                .to_owned(),
        );
    }
    Ok(request)
}

fn range(text: &str) -> Result<RangeInclusive<u64>, String> {
    let parse = || {
        let (first, last) = text.split_once("..")?;
        Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
    };
    parse().ok_or_else(|| format!("invalid records `{text}`: expected FIRST..LAST, such as 100..250"))
}

impl Arguments {
    fn parse(words: &[&str], flags: Vec<Flag>, whole_log: bool) -> Result<Arguments, String> {
        let (mut nodes, mut places) = (Vec::new(), Vec::new());
        let (mut group, mut tls, mut identities) = (None, [None, None, None], None);
        for (name, value) in flags {
            match &*name {
                "node" => nodes.push(value?),
                "data" => places.push(Place::Data(value?.into(), whole_log)),
                "file" => places.push(Place::File(value?.into())),
                "group" => group = Some(value?),
                "tls-ca" => tls[0] = Some(value?),
                "tls-cert" => tls[1] = Some(value?),
                "tls-key" => tls[2] = Some(value?),
                "tls-identities" => identities = Some(value?),
                _ => return Err(format!("unknown option --{name}")),
            }
        }
        places.extend((!nodes.is_empty()).then_some(Place::Nodes(nodes)));
        let command = command(words)?;
        let place = places
            .pop()
            .filter(|_| places.is_empty())
            .ok_or("give exactly one of --node, --data and --file")?;
        if whole_log && !matches!(place, Place::Data(..)) {
            return Err("--whole-log needs --data".to_owned());
        }
        let tls = match tls {
            [None, None, None] => None,
            [Some(ca), Some(certificate), Some(key)] => Some([ca, certificate, key]),
            _ => return Err("TLS needs --tls-ca, --tls-cert and --tls-key".to_owned()),
        };
        Ok(Arguments { command, place, group, tls, identities })
    }
}

fn command(words: &[&str]) -> Result<Command, String> {
    Ok(match *words {
        [] => Command::Range,
        ["at", at] => Command::At { index: index(at)?, query: None },
        ["at", at, query] => Command::At { index: index(at)?, query: Some(query.to_owned()) },
        ["diff", from, to] => Command::Diff { from: index(from)?, to: index(to)? },
        ["step"] => Command::Step { first: None, last: None },
        ["step", only] => Command::Step { first: index(only)?, last: index(only)? },
        ["step", first, last] => Command::Step { first: index(first)?, last: index(last)? },
        ["blame", query] => Command::Blame { query: query.to_owned(), last: None },
        ["blame", query, last] => Command::Blame { query: query.to_owned(), last: index(last)? },
        ["retry", record] => Command::Retry { record: record.into() },
        [name @ ("at" | "diff" | "step" | "blame" | "retry"), ..] => {
            return Err(format!("wrong number of arguments for `{name}`"));
        }
        [name, ..] => return Err(format!("unknown command `{name}`")),
    })
}

fn index(word: &str) -> Result<Index, String> {
    match word {
        "last" => Ok(None),
        _ => word
            .parse()
            .map(Some)
            .map_err(|_| format!("invalid log index `{word}`: expected a number, or `last`")),
    }
}
