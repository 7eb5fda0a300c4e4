//! The debugger's command line. It is small, and a parser crate would become a dependency of every service.

use std::path::PathBuf;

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

impl Arguments {
    pub(super) fn parse(mut arguments: Vec<String>) -> Result<Arguments, String> {
        let whole_log = arguments.extract_if(.., |argument| argument == "--whole-log").count() > 0;
        let (mut words, mut nodes, mut places, mut group, mut tls) =
            (Vec::new(), Vec::new(), Vec::new(), None, [None, None, None]);
        let (mut arguments, mut identities) = (arguments.into_iter(), None);
        while let Some(argument) = arguments.next() {
            let Some(option) = argument.strip_prefix("--") else {
                words.push(argument);
                continue;
            };
            let (name, value) =
                option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value.to_owned())));
            let value = value.or_else(|| arguments.next()).ok_or_else(|| format!("--{name} needs a value"));
            match name {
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
        let command = command(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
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
