//! Refuses a variable of the tool with a misspelt name or value. Other `LOVEBIRD_` variables may belong to a node in the same environment.

use clap::error::ErrorKind;

const PREFIX: &str = "LOVEBIRD_S3_";

/// If this variable is `false`, the tool adds no checksum header by itself.
pub(crate) const SEND_CHECKSUM: &str = "LOVEBIRD_S3_SEND_CHECKSUM";

/// If this variable is `true`, the tool may ask the cloud's metadata service for credentials.
pub(crate) const USE_METADATA: &str = "LOVEBIRD_S3_USE_METADATA";

pub(crate) fn check() -> Result<(), clap::Error> {
    for name in [SEND_CHECKSUM, USE_METADATA] {
        let value = std::env::var_os(name).unwrap_or_default();
        if !matches!(value.to_str(), Some("" | "true" | "false")) {
            return Err(clap::Error::raw(
                ErrorKind::InvalidValue,
                format!("invalid {name}: expected true or false\n"),
            ));
        }
    }
    check_names()
}

fn check_names() -> Result<(), clap::Error> {
    let mut names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    match names.find(|name| name.starts_with(PREFIX) && name != SEND_CHECKSUM && name != USE_METADATA) {
        Some(name) => Err(clap::Error::raw(
            ErrorKind::UnknownArgument,
            format!("unknown variable {name}: the tool has {SEND_CHECKSUM} and {USE_METADATA}\n"),
        )),
        None => Ok(()),
    }
}
