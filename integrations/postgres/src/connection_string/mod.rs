//! Splits a connection string into its options, by the rules of libpq. All connections of this crate begin here.
//!
//! tokio-postgres has a parser of its own, which never sees the user's text. It ends the credentials at the first `@` of
//! a whole URL, and so takes a host from a parameter such as `user=ada@corp.example`.
//!
//! The errors are sentences. They quote no value, because any part of a wrong string may be a password.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

/// The value of each option, by its name. A later value has replaced an earlier one, except in [`LISTS`].
pub(crate) type Options = BTreeMap<String, Vec<u8>>;

/// These options may be repeated, and then form a list. libpq would keep only the last value, but released programs rely on the list.
const LISTS: [&str; 3] = ["host", "hostaddr", "port"];

/// The options of libpq and of tokio-postgres, and JDBC's `ssl`. Only these names appear in errors.
const NAMES: &str = "application_name channel_binding client_encoding connect_timeout dbname fallback_application_name gssdelegation \
    gssencmode gsslib host hostaddr keepalives keepalives_count keepalives_idle keepalives_interval keepalives_retries krbsrvname \
    load_balance_hosts options passfile password port replication require_auth requirepeer requiressl service ssl \
    ssl_max_protocol_version ssl_min_protocol_version sslcert sslcertmode sslcompression sslcrl sslcrldir sslkey sslmode \
    sslnegotiation sslpassword sslrootcert sslsni target_session_attrs tcp_user_timeout user";

/// A known name is suggested if it is at least this similar.
const SIMILARITY_MIN: f64 = 0.8;

const SCHEMES: [&str; 2] = ["postgres://", "postgresql://"];

const UNCLEAR_AT: &str = "it is unclear which @ ends the user and the password: write each other @ as %40, and in a \
                          password write / as %2F and ? as %3F";

pub(crate) fn parse(text: &str) -> Result<Options, String> {
    let text = text.trim();
    match SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(url) => parse_url(url),
        None => parse_pairs(text),
    }
}

/// Reads `[USER[:PASSWORD]@][HOST[:PORT][,…]][/DBNAME][?NAME=VALUE[&…]]`.
fn parse_url(url: &str) -> Result<Options, String> {
    let (credentials, rest) = split_credentials(url)?;
    let (user, password) = cut(credentials, ':');
    let (place, parameters) = cut(rest, '?');
    let (servers, dbname) = cut(place, '/');
    let (hosts, ports) = split_servers(servers)?;

    let mut options = Options::new();
    let parts =
        [("user", user), ("password", password), ("host", &hosts), ("port", &ports), ("dbname", dbname)];
    for (name, value) in parts.into_iter().filter(|(_, value)| !value.is_empty()) {
        set(&mut options, name, decode(value))?;
    }
    let mut overrides = Options::new();
    for parameter in parameters.split_terminator('&') {
        let (name, value) = parameter.split_once('=').ok_or("each parameter of a URL must be NAME=VALUE")?;
        set(&mut overrides, &String::from_utf8_lossy(&decode(name)), decode(value))?;
    }
    options.extend(overrides);
    Ok(options)
}

/// Returns the credentials, which may be empty, and the text from the hosts on.
///
/// For libpq, the credentials end at the first `@`, unless a `/` comes before it. In two cases its users may mean
/// something else, and a wrong guess would send a password to a stranger. So those are refused.
fn split_credentials(url: &str) -> Result<(&str, &str), String> {
    let Some((before, after)) = url.split_once('@') else { return Ok(("", url)) };
    let (place, parameters) = cut(before, '?');
    let (servers, _) = cut(place, '/');
    // A colon begins a password, unless a port follows it.
    let is_port = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let has_colon = servers.contains(':') && !servers.contains('[');
    let has_password = has_colon && !is_port(cut(cut(servers, ':').1, ',').0);

    match (before.contains('/'), before.contains('?')) {
        // `db/shop?user=ada@corp`
        (true, true) => Ok(("", url)),
        // `ada:se/cret@db`, in which libpq would find no valid port.
        (true, false) if has_password => Ok((before, after)),
        // `db:5432/shop@corp`, or `ada:12/cret@db`
        (true, false) if has_colon => Err(UNCLEAR_AT.to_owned()),
        // `db/shop@corp`
        (true, false) => Ok(("", url)),
        // `db?user=ada@corp`, in which libpq would take `corp` for the host.
        (false, true) if parameters.contains('=') && (!has_password || servers.ends_with(':')) => {
            Err(UNCLEAR_AT.to_owned())
        }
        // `ada:secret@db`, or `ada:se?cret@db`
        (false, _) => Ok((before, after)),
    }
}

/// Turns `a:1,[::1]` into the lists `a,::1` and `1,`.
fn split_servers(servers: &str) -> Result<(String, String), String> {
    // With `ada:p@ss@db`, a part of the password would go to the name server, and into the errors.
    if servers.contains('@') {
        return Err(UNCLEAR_AT.to_owned());
    }
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for server in servers.split(',') {
        let (host, port) = match server.strip_prefix('[').map(|rest| rest.split_once(']')) {
            None => cut(server, ':'),
            Some(Some((host, rest))) if !host.is_empty() && (rest.is_empty() || rest.starts_with(':')) => {
                (host, cut(rest, ':').1)
            }
            Some(_) => return Err("write an IPv6 address as [ADDRESS] or [ADDRESS]:PORT".to_owned()),
        };
        hosts.push(host);
        ports.push(port);
    }
    Ok((hosts.join(","), ports.join(",")))
}

/// Reads `NAME=VALUE NAME='VALUE' …`. A backslash keeps the next character as it is.
fn parse_pairs(mut pairs: &str) -> Result<Options, String> {
    if cut(pairs, '=').0.contains([':', '@']) {
        return Err("a URL must begin with postgres:// or postgresql://, without quotes or a driver's name"
            .to_owned());
    }
    let mut options = Options::new();
    while !pairs.is_empty() {
        let (name, rest) =
            pairs.split_once('=').ok_or("expected NAME=VALUE: quote a value that has spaces")?;
        let (value, rest) = first_value(rest.trim_ascii_start())?;
        set(&mut options, name.trim_ascii_end(), value.into_bytes())?;
        pairs = rest.trim_ascii_start();
    }
    Ok(options)
}

/// Reads a value, with or without single quotes. Also returns the text after it.
fn first_value(text: &str) -> Result<(String, &str), String> {
    let quoted = text.strip_prefix('\'');
    let mut letters = quoted.unwrap_or(text).chars();
    let mut value = String::new();
    loop {
        match (letters.next(), quoted.is_some()) {
            (Some('\\'), _) => value.extend(letters.next()),
            (None, true) => return Err("a value lacks its closing quote".to_owned()),
            (Some('\''), true) | (None, false) => break,
            (Some(letter), false) if letter.is_ascii_whitespace() => break,
            (Some(letter), _) => value.push(letter),
        }
    }
    Ok((value, letters.as_str()))
}

fn set(options: &mut Options, name: &str, value: Vec<u8>) -> Result<(), String> {
    // An unknown name may be the rest of a password, as after `password=a&`. So neither this error nor a later one may quote it.
    if !NAMES.split(' ').any(|known| known == name) {
        let similarities = NAMES.split(' ').map(|known| (strsim::jaro(name, known), known));
        let advice = match similarities.max_by(|one, other| one.0.total_cmp(&other.0)) {
            Some((similarity, known)) if similarity >= SIMILARITY_MIN => format!("did you mean `{known}`?"),
            _ => "remove it, or quote or encode the value before it".to_owned(),
        };
        return Err(format!("an option has an invalid name: {advice}"));
    }
    // In a login, the zero would end the value, and the rest would count as further settings.
    if value.contains(&0) {
        return Err(format!("the value of {name} has a zero byte"));
    }
    // JDBC's way to require TLS replaces an earlier mode that allows plain text. Unlike in libpq, it never turns off a check of the
    // certificate.
    if name == "ssl"
        && value == b"true"
        && let Some(mode) = options.get_mut("sslmode").filter(|mode| !mode.starts_with(b"verify-"))
    {
        *mode = b"require".to_vec();
    }
    if let Some(list) = options.get_mut(name).filter(|_| LISTS.contains(&name)) {
        list.push(b',');
        list.extend(value);
    } else {
        options.insert(name.to_owned(), value);
    }
    Ok(())
}

/// Splits at the first `mark`. Without one, the second part is empty.
fn cut(text: &str, mark: char) -> (&str, &str) {
    text.split_once(mark).unwrap_or((text, ""))
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}
