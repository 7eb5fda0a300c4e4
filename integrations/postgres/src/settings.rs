//! Gives the options of a connection string their meaning. Those for TLS stay here, and tokio-postgres gets the rest.

use std::error::Error;
use std::path::{Path, PathBuf};

use tokio_postgres::Config;

use crate::connection_string::Options;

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

/// The error is a sentence, and quotes no value.
pub(crate) fn read(mut options: Options) -> Result<(Config, TlsSettings), String> {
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
    let mut config: Config =
        pairs.parse().map_err(|error: tokio_postgres::Error| error.source().unwrap_or(&error).to_string())?;
    if let Some(password) = password {
        config.password(password);
    }
    Ok((config, tls))
}

impl TlsSettings {
    pub(crate) fn mode(&self) -> Mode {
        // Anybody can get a certificate from a public authority, so the name must count.
        let has_public_roots = self.roots.as_deref() == Some(Path::new(PUBLIC_ROOTS));
        if has_public_roots { Mode::VerifyFull } else { self.mode.unwrap_or_default() }
    }

    /// The file with the user's own authorities.
    pub(crate) fn private_roots(&self) -> Option<&Path> {
        self.roots.as_deref().filter(|file| *file != Path::new(PUBLIC_ROOTS))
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
