//! Reports a wrong command line without its values. Any of them may be a secret, even under a flag that takes none.

use clap::Error;
use clap::error::{ContextKind, ContextValue, ErrorKind};

const COMMANDS: [&str; 4] = ["node", "init", "reshape", "history"];

/// Ends the process, with the exit code of a wrong command line.
pub(super) fn refuse(text: &str) -> ! {
    Error::raw(ErrorKind::InvalidValue, format!("{text}\n")).exit()
}

/// Removes what the user has typed, except for the name of a flag, and that of a command or a near miss of it.
pub(super) fn without_values(mut error: Error) -> Error {
    let is_near_miss = error.get(ContextKind::SuggestedSubcommand).is_some();
    let is_name = |text: &str| {
        (is_near_miss || text.starts_with('-') || COMMANDS.contains(&text))
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let stray = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => ContextKind::InvalidSubcommand,
    };
    for place in [ContextKind::InvalidValue, stray] {
        let Some(ContextValue::String(text)) = error.get(place) else { continue };
        if !text.is_empty() && !(place == stray && is_name(text)) {
            error.insert(place, ContextValue::String("…".to_owned()));
            // These tips repeat the text.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}
