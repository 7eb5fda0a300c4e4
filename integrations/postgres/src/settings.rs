//! Takes libpq's settings for TLS out of a connection string. tokio-postgres reads the rest.

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

/// As `sslrootcert`, this stands for the public authorities.
const PUBLIC_ROOTS: &str = "system";

/// libpq's `sslmode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    Disable,
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    mode: Option<Mode>,
    roots: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl TlsSettings {
    /// Also returns the string without these settings. The error is a sentence.
    pub(crate) fn take_from(config: &str) -> Result<(TlsSettings, String), String> {
        let config = config.trim();
        let mut settings = TlsSettings::default();
        let is_url = config.starts_with("postgres://") || config.starts_with("postgresql://");
        // tokio-postgres would show it as the name of an unknown setting, with its password.
        if !is_url && config.split('=').next().is_some_and(|name| name.contains([':', '@'])) {
            return Err(
                "a URL must begin with postgres:// or postgresql://, without quotes or a driver's name"
                    .to_owned(),
            );
        }
        let rest = if is_url { settings.take_from_url(config)? } else { settings.take_from_pairs(config)? };
        Ok((settings, rest))
    }

    pub(crate) fn mode(&self) -> Mode {
        // Anybody can get a certificate from a public authority, so the name must count.
        let has_public_roots = self.roots.as_deref() == Some(Path::new(PUBLIC_ROOTS));
        if has_public_roots { Mode::VerifyFull } else { self.mode.unwrap_or_default() }
    }

    /// The file with the user's own authorities.
    pub(crate) fn private_roots(&self) -> Option<&Path> {
        self.roots.as_deref().filter(|file| *file != Path::new(PUBLIC_ROOTS))
    }

    fn take_from_url(&mut self, url: &str) -> Result<String, String> {
        // A password may have a question mark.
        let (credentials, place) = url.split_at(url.find('@').unwrap_or(0));
        let Some((place, query)) = place.split_once('?') else { return Ok(url.to_owned()) };
        let mut others = Vec::new();
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !self.set(name, &percent_decode_str(value).decode_utf8_lossy())? {
                others.push(pair);
            }
        }
        Ok(format!("{credentials}{place}?{}", others.join("&")))
    }

    fn take_from_pairs(&mut self, mut pairs: &str) -> Result<String, String> {
        let mut others = String::new();
        while let Some((name, rest)) = pairs.split_once('=') {
            let (value, rest) = first_value(rest.trim_start());
            if !self.set(name.trim(), &value)? {
                others += &pairs[..pairs.len() - rest.len()];
            }
            pairs = rest;
        }
        Ok(others + pairs)
    }

    /// Returns whether the setting is taken.
    fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        match name {
            "sslmode" => self.mode = Some(mode(value)?),
            "sslrootcert" => self.roots = Some(value.into()),
            "sslcert" => self.certificate = Some(value.into()),
            "sslkey" => self.key = Some(value.into()),
            // Each connection goes to the primary anyway, and tokio-postgres does not know this value.
            "target_session_attrs" if value == "primary" => {}
            // These values ask for what happens anyway.
            "gssencmode" if value == "disable" => {}
            "client_encoding" if value.replace('-', "").eq_ignore_ascii_case("utf8") => {}
            "ssl" if value == "true" => self.mode = self.mode.or(Some(Mode::Require)),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn mode(text: &str) -> Result<Mode, String> {
    match text {
        "disable" => Ok(Mode::Disable),
        "allow" | "prefer" => Ok(Mode::Prefer),
        "require" => Ok(Mode::Require),
        "verify-ca" => Ok(Mode::VerifyCa),
        "verify-full" => Ok(Mode::VerifyFull),
        _ => {
            Err("invalid sslmode: expected disable, allow, prefer, require, verify-ca or verify-full"
                .to_owned())
        }
    }
}

/// Reads a value, with or without single quotes. Also returns the text after it.
fn first_value(text: &str) -> (String, &str) {
    let quoted = text.strip_prefix('\'');
    let mut letters = quoted.unwrap_or(text).chars();
    let mut value = String::new();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => value.extend(letters.next()),
            '\'' if quoted.is_some() => break,
            _ if quoted.is_none() && letter.is_whitespace() => break,
            _ => value.push(letter),
        }
    }
    (value, letters.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_options_of_libpq_are_taken() {
        let url = "postgres://db/shop?gssencmode=disable&client_encoding=UTF-8&ssl=true&port=1";
        let (settings, rest) = TlsSettings::take_from(url).unwrap();
        assert_eq!(settings.mode(), Mode::Require);
        assert_eq!(rest, "postgres://db/shop?port=1");
    }

    #[test]
    fn the_error_for_a_wrong_url_has_no_password() {
        for config in ["postgresql+psycopg2://ada:secret@db?port=1", "\"postgres://ada:secret@db?port=1\""] {
            let error = TlsSettings::take_from(config).unwrap_err();
            assert!(error.contains("must begin with") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn both_forms_give_the_same_settings_and_a_password_stays_whole() {
        for config in [
            "postgres://ada:a?sslmode=x%20'@db/shop?sslmode=verify-full&port=7&sslrootcert=my%20ca.pem\n",
            r"sslmode = verify-full password='a?sslmode=x \'' sslrootcert='my ca.pem' host=db dbname=shop",
        ] {
            let (settings, rest) = TlsSettings::take_from(config).unwrap();
            assert_eq!((settings.mode, settings.roots), (Some(Mode::VerifyFull), Some("my ca.pem".into())));
            let rest: tokio_postgres::Config = rest.parse().unwrap();
            assert_eq!((rest.get_password(), rest.get_dbname()), (Some(&b"a?sslmode=x '"[..]), Some("shop")));
        }
        assert!(TlsSettings::take_from("host=db sslmode=required").unwrap_err().contains("invalid sslmode"));
    }
}
