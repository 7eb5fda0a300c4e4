//! Memory use of this process.

use std::fs;
use std::io;

/// Resident memory of this process in bytes, including the pages of mapped files.
///
/// The value comes from `/proc/self/status`, which always reports kibibytes.
///
/// # Errors
/// Returns an error if this file does not exist. Only Linux has this file.
pub fn resident_bytes() -> io::Result<u64> {
    read("VmRSS:")
}

/// The highest value of [`resident_bytes`] since the process started, including short peaks.
///
/// # Errors
/// Returns an error in the same case as [`resident_bytes`].
pub fn peak_bytes() -> io::Result<u64> {
    read("VmHWM:")
}

fn read(field: &str) -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    parse(&status, field).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, format!("/proc/self/status has no field {field}"))
    })
}

fn parse(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_and_converted_from_kibibytes() {
        let status = "Name:\tlog\nVmHWM:\t  9 kB\nVmRSS:\t    1234 kB\nRssAnon:\t 5 kB\n";
        assert_eq!(parse(status, "VmRSS:"), Some(1234 << 10));
        assert_eq!(parse("Name:\tlog\n", "VmRSS:"), None);
    }
}
