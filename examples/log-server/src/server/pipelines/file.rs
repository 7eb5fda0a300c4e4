//! Reads the TOML file of the pipelines. No error shows what a variable holds, because that may be a secret.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use lovebird::security::Secret;
use lovebird_postgres::{Destination, destination_of};
use lovebird_webhook::Webhook;
use serde::{Deserialize, Deserializer, de};
use sha2::{Digest, Sha256};
use toml::Spanned;

use super::Pipeline;
use crate::catalog::{NAME_BYTES_MAX, Outside, check_name};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Each has threads and connections of its own.
const PIPELINES_MAX: usize = 100;

/// PostgreSQL cuts off longer names.
const SQL_NAME_BYTES_MAX: usize = 63;

type Text = Spanned<String>;

/// Returns the value of an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sections {
    #[serde(default)]
    source: BTreeMap<Text, SourceSection>,
    #[serde(default)]
    load: BTreeMap<Text, LoadSection>,
    #[serde(default)]
    webhook: BTreeMap<Text, WebhookSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a section with a name, such as [source.NAME]")]
struct SourceSection {
    postgres: Text,
    table: Text,
    into: Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a section with a name, such as [load.NAME]")]
struct LoadSection {
    from: Text,
    postgres: Text,
    schema: Option<Text>,
    table: Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a section with a name, such as [webhook.NAME]")]
struct WebhookSection {
    from: Text,
    url: Text,
    #[serde(default, deserialize_with = "headers")]
    headers: BTreeMap<String, Text>,
}

/// Replaces serde's error for a wrong type by an example.
fn headers<'de, D: Deserializer<'de>>(value: D) -> Result<BTreeMap<String, Text>, D::Error> {
    BTreeMap::deserialize(value)
        .map_err(|_| de::Error::custom(r#"expected headers such as { Authorization = "Bearer ${TOKEN}" }"#))
}

/// serde quotes a value of a wrong type, and an unknown key. Either may be a secret, so only a key that is a plain word stays.
fn without_secrets(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else { return message.to_owned() };
    let is_word = |key: &str| key.chars().all(|it| it.is_ascii_alphanumeric() || "_-`".contains(it));
    match found.strip_prefix("unknown field ") {
        Some(key) if !is_word(key) => format!("unknown field, expected {expected}"),
        None if found.starts_with("invalid type: ") => format!("expected {expected}"),
        _ => message.to_owned(),
    }
}

/// What is wrong, and at which byte of the file.
struct Mistake(usize, String);

fn mistake(at: &Text, reason: impl Display) -> Mistake {
    Mistake(at.span().start, reason.to_string())
}

pub fn read(path: &Path) -> Result<Vec<Pipeline>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read --pipelines {}: {error}", path.display()))?;
    parse(&bytes, &|name| std::env::var(name).ok()).map_err(|reason| format!("{}, {reason}", path.display()))
}

/// The error begins with the line of the mistake.
pub fn parse(bytes: &[u8], environment: Environment<'_>) -> Result<Vec<Pipeline>, String> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    pipelines(bytes, environment).map_err(|Mistake(at, reason)| {
        format!("line {}: {reason}", bytes[..at].split(|byte| *byte == b'\n').count())
    })
}

fn pipelines(bytes: &[u8], environment: Environment<'_>) -> Result<Vec<Pipeline>, Mistake> {
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Mistake(0, format!("the file may have {FILE_BYTES_MAX} bytes")));
    }
    if bytes.iter().take(4).any(|byte| *byte == 0) {
        return Err(Mistake(0, "the file is UTF-16: save it as UTF-8".to_owned()));
    }
    let text = str::from_utf8(bytes).map_err(|error| {
        Mistake(error.valid_up_to(), "the file is not UTF-8: save it as UTF-8".to_owned())
    })?;
    let sections: Sections = toml::from_str(text).map_err(|error| {
        Mistake(error.span().map_or(0, |span| span.start), without_secrets(error.message()))
    })?;

    let mut all = Vec::new();
    for (name, SourceSection { postgres, table, into }) in sections.source {
        let (url, Destination { servers, database, .. }) = connection(&postgres, environment)?;
        if table.get_ref().trim().is_empty() || table.get_ref().len() > 4 * SQL_NAME_BYTES_MAX {
            return Err(mistake(&table, "expected the name of a table as in SQL, such as shop.customers"));
        }
        let outside = Outside::Source { database, table: table.into_inner() };
        all.push((pipeline(&name, &into, outside, &servers.join(","), url)?, name));
    }
    for (name, LoadSection { from, postgres, schema, table }) in sections.load {
        let (url, Destination { servers, database, .. }) = connection(&postgres, environment)?;
        let outside =
            Outside::Load { database, schema: schema.map(sql_name).transpose()?, table: sql_name(table)? };
        all.push((pipeline(&name, &from, outside, &servers.join(","), url)?, name));
    }
    for (name, WebhookSection { from, url, headers }) in sections.webhook {
        let mut webhook = Webhook::new(&expand(&url, environment)?).map_err(|error| mistake(&url, error))?;
        for (header, value) in headers {
            webhook = webhook
                .header(&header, &expand(&value, environment)?)
                .map_err(|error| mistake(&value, error))?;
        }
        let pipeline = pipeline(&name, &from, Outside::Webhook, url.get_ref(), "".into())?;
        all.push((Pipeline { webhook: Some(webhook), ..pipeline }, name));
    }

    // Of two pipelines that conflict, the later one is the mistake.
    all.sort_by_key(|(_, name)| name.span().start);
    for (count, (pipeline, name)) in all.iter().enumerate() {
        if count == PIPELINES_MAX {
            return Err(mistake(name, format!("a file may have {PIPELINES_MAX} pipelines")));
        }
        if let Some(reason) = all[..count].iter().find_map(|(earlier, _)| conflict(earlier, pipeline)) {
            return Err(mistake(name, reason));
        }
    }
    let mut pipelines: Vec<Pipeline> = Vec::new();
    for (pipeline, _) in all {
        let shares_table = |earlier: &&Pipeline| {
            matches!(earlier.outside, Outside::Load { .. })
                && (&earlier.outside, earlier.address) == (&pipeline.outside, pipeline.address)
        };
        let neighbour = pipelines.iter().find(shares_table).map(|earlier| earlier.name.clone());
        pipelines.push(Pipeline { neighbour, ..pipeline });
    }
    Ok(pipelines)
}

fn pipeline(
    name: &Text,
    log: &Text,
    outside: Outside,
    address: &str,
    url: Secret,
) -> Result<Pipeline, Mistake> {
    // The name of a source becomes a part of names in PostgreSQL.
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-".contains(c);
    if check_name(name.get_ref()).is_err() || !name.get_ref().chars().all(is_allowed) {
        let reason = format!(
            "invalid name of a pipeline: use 1 to {NAME_BYTES_MAX} small ASCII letters, digits, `_` and `-`, and begin with a letter or a digit"
        );
        return Err(mistake(name, reason));
    }
    check_name(log.get_ref()).map_err(|refusal| mistake(log, refusal))?;
    let address = Sha256::digest(address)[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte));
    Ok(Pipeline {
        name: name.get_ref().clone(),
        log: log.get_ref().clone(),
        outside,
        address,
        url,
        webhook: None,
        neighbour: None,
    })
}

fn conflict(earlier: &Pipeline, later: &Pipeline) -> Option<String> {
    let is_source = |pipeline: &Pipeline| matches!(pipeline.outside, Outside::Source { .. });
    let reason = if earlier.name.replace('-', "_") == later.name.replace('-', "_") {
        "has the same name, if `-` counts as `_`"
    } else if earlier.log == later.log && is_source(earlier) && is_source(later) {
        "writes the same table, and a table takes only one source"
    } else if earlier.log == later.log && earlier.outside == later.outside && earlier.address == later.address
    {
        "has the same two ends, so each record would arrive twice"
    } else {
        return None;
    };
    Some(format!("the pipeline {} {reason}", earlier.name))
}

/// The connection string, and where it leads.
fn connection(postgres: &Text, environment: Environment<'_>) -> Result<(Secret, Destination), Mistake> {
    let url = expand(postgres, environment)?;
    let destination = destination_of(&url).map_err(|error| mistake(postgres, error))?;
    Ok((url.into(), destination))
}

fn sql_name(name: Text) -> Result<String, Mistake> {
    if !(1..=SQL_NAME_BYTES_MAX).contains(&name.get_ref().len()) {
        return Err(mistake(&name, format!("a name in PostgreSQL has 1 to {SQL_NAME_BYTES_MAX} bytes")));
    }
    if name.get_ref().contains('.') {
        return Err(mistake(
            &name,
            "the name has a dot: write schema = \"…\" and table = \"…\" on lines of their own",
        ));
    }
    Ok(name.into_inner())
}

/// Replaces each `${NAME}` by the value of that variable.
fn expand(text: &Text, environment: Environment<'_>) -> Result<String, Mistake> {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    // A password may have a `$`, so only the name of a variable that exists shows a slip.
    let mut words = text.get_ref().split('$').skip(1).filter_map(|rest| rest.split(|c| !is_letter(c)).next());
    if words.any(|word| {
        !word.is_empty() && (text.get_ref().starts_with(&format!("${word}")) || environment(word).is_some())
    }) {
        return Err(mistake(text, "write a variable with braces, as in ${NAME}"));
    }
    let mut pieces = text.get_ref().split("${");
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (name, rest) = piece
            .split_once('}')
            .filter(|(name, _)| !name.is_empty() && name.chars().all(is_letter))
            .ok_or_else(|| mistake(text, "expected the name of a variable and `}` after `${`"))?;
        // A file of secrets often ends with a line break.
        let value = environment(name).map(|value| value.trim_end_matches(['\r', '\n']).to_owned());
        let value = value.filter(|value| !value.is_empty());
        expanded += &value.ok_or_else(|| {
            mistake(text, format!("the environment variable {name} is not set, or is empty"))
        })?;
        expanded += rest;
    }
    Ok(expanded)
}
