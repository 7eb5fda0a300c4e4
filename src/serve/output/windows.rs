//! Writes directly, because Windows cannot tell whether a write would block. So a reader that stops holds up the node.

use std::io::{self, Write};

/// Leaves both streams as they are.
pub(in crate::serve) struct Guard(());

impl Guard {
    pub(in crate::serve) fn start() -> Guard {
        Guard(())
    }
}

/// The standard error, for the log. A line that cannot be written is dropped.
pub(in crate::serve) struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = io::stderr().write_all(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
