//! The standard output of all commands.

use std::fmt::Arguments;
use std::io::{ErrorKind, Write};

/// Like `println!`, but the reader may leave, as `head` does. The command still writes its files, and its exit code is still the verdict.
macro_rules! say {
    ($($part:tt)*) => {
        $crate::command::output::line(format_args!($($part)*))
    };
}

pub(super) fn line(text: Arguments<'_>) {
    if let Err(error) = writeln!(std::io::stdout(), "{text}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        eprintln!("error: cannot write the output: {error}");
        std::process::exit(2);
    }
}
