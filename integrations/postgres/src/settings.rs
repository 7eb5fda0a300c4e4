//! Gives the options of a connection string their meaning. Those for TLS stay here, and tokio-postgres gets the rest.

use std::error::Error;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use tokio_postgres::Config;

use crate::connection_string::Options;

/// As `sslrootcert`, this stands for the public authorities.
const PUBLIC_ROOTS: &str = "system";

/// libpq's `sslmode`, from the least protection to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    mode: Option<Mode>,
    /// Whether the string has JDBC's `ssl=true`.
    asks_for_tls: bool,
    roots: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

/// `usual_mode` is the value of `PGSSLMODE`. The error is a sentence, and quotes no value.
pub(crate) fn read(mut options: Options, usual_mode: Option<&str>) -> Result<(Config, TlsSettings), String> {
    // A password need not be a text.
    let password = options.remove("password").filter(|password| !password.is_empty());
    let mut tls = TlsSettings::default();
    // tokio-postgres has no way to set an option by its name. So it gets pairs in which each value is quoted.
    let mut pairs = String::new();
    for (name, value) in options {
        let value = String::from_utf8(value).map_err(|_| format!("the value of {name} is not UTF-8"))?;
        // An empty value stands for the default. But a missing sslmode must not quietly mean less protection.
        let is_default = value.is_empty() && name != "sslmode";
        if !is_default && !tls.set(&name, &value)? {
            pairs += &format!("{name}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
        }
    }
    if let Some(text) = usual_mode.filter(|text| tls.mode.is_none() && !text.is_empty()) {
        let usual = mode(text).map_err(|reason| format!("PGSSLMODE has an {reason}"))?;
        tls.mode = Some(if tls.asks_for_tls { usual.max(Mode::Require) } else { usual });
    }
    let mut config: Config =
        pairs.parse().map_err(|error: tokio_postgres::Error| error.source().unwrap_or(&error).to_string())?;
    if let Some(password) = password {
        config.password(password);
    }
    Ok((config, tls))
}

impl TlsSettings {
    /// The mode that the user has set.
    pub(crate) fn chosen_mode(&self) -> Option<Mode> {
        // Anybody can get a certificate from a public authority, so the name must count.
        let has_public_roots = self.roots.as_deref() == Some(Path::new(PUBLIC_ROOTS));
        if has_public_roots { Some(Mode::VerifyFull) } else { self.mode }
    }

    /// The mode for the server at this address. Beyond loopback, anybody on the way could pose as the server.
    pub(crate) fn mode_for(&self, address: IpAddr) -> Mode {
        self.chosen_mode().unwrap_or(match address.to_canonical().is_loopback() {
            false => Mode::VerifyFull,
            true if self.asks_for_tls => Mode::Require,
            true => Mode::Prefer,
        })
    }

    /// The file with the user's own authorities.
    pub(crate) fn private_roots(&self) -> Option<&Path> {
        self.roots.as_deref().filter(|file| *file != Path::new(PUBLIC_ROOTS))
    }

    /// Returns whether the setting is taken.
    fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        match name {
            "sslmode" => self.mode = Some(mode(value)?),
            "ssl" if value == "true" => self.asks_for_tls = true,
            "sslrootcert" => self.roots = Some(value.into()),
            "sslcert" => self.certificate = Some(value.into()),
            "sslkey" => self.key = Some(value.into()),
            // Each connection goes to the primary anyway, and tokio-postgres does not know this value.
            "target_session_attrs" if value == "primary" => {}
            // These values ask for what happens anyway.
            "gssencmode" if value == "disable" => {}
            "client_encoding" if value.replace('-', "").eq_ignore_ascii_case("utf8") => {}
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
