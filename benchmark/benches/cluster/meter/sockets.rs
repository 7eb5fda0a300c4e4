//! What a process has sent over TCP. The kernel counts this for each connection, and `ss` prints it.

use std::collections::BTreeMap;
use std::process::Command;

use super::Count;

/// The line of each open connection on the loopback interface, by its two addresses.
pub(super) struct Sockets(BTreeMap<String, String>);

impl Sockets {
    /// Returns `None` without `ss`.
    pub(super) fn list() -> Option<Sockets> {
        let flags = ["--tcp", "--info", "--numeric", "--processes", "--no-header", "--oneline"];
        let output = Command::new("ss").args(flags).args(["src", "127.0.0.1"]).output().ok()?;
        let entry = |line: &str| (line.split_whitespace().skip(3).take(2).collect(), line.to_owned());
        output
            .status
            .success()
            .then(|| Sockets(String::from_utf8_lossy(&output.stdout).lines().map(entry).collect()))
    }

    /// Leaves out the headers of TCP and IP, and the connections that have closed meanwhile.
    pub(super) fn sent_since(&self, earlier: &Sockets, process: u32) -> [(Count, f64); 2] {
        let owner = format!("pid={process},");
        [(Count::Packets, "data_segs_out:"), (Count::NetworkBytes, "bytes_sent:")].map(|(count, name)| {
            let own = self.0.iter().filter(|(_, line)| line.contains(&owner));
            let sent = own.map(|(addresses, line)| {
                field(line, name).saturating_sub(earlier.0.get(addresses).map_or(0, |line| field(line, name)))
            });
            (count, sent.sum::<u64>() as f64)
        })
    }
}

/// `ss` omits a field that is zero.
fn field(line: &str, name: &str) -> u64 {
    line.split_whitespace().find_map(|word| word.strip_prefix(name)?.parse().ok()).unwrap_or(0)
}
