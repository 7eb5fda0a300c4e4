//! The flags that derive a node's id and its peers from host names.

use clap::{Args, value_parser};

use crate::builder::Dns;

#[derive(Args)]
pub(super) struct DnsFlags {
    /// Derive the node's id and its peers from host names, instead of using --id and --peer. The host names
    /// must differ only in a trailing number, and each node must be reachable at HOST.DOMAIN on the port of
    /// --raft. Additional nodes join automatically. An initial node that was removed needs --join or
    /// --auto-join to rejoin.
    #[arg(long, value_name = "DOMAIN")]
    dns: Option<String>,
    /// The number of nodes that first form the cluster, if you use --dns. Never change it, even when the
    /// cluster grows or shrinks.
    #[arg(long, value_name = "N", default_value_t = 3, requires = "dns", value_parser = value_parser!(u64).range(1..=9))]
    initial_nodes: u64,
    /// The number at the end of the host name of node 1, if you use --dns.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "dns")]
    first_host: u32,
    /// The host name that --dns uses instead of this machine's own.
    #[arg(long, value_name = "NAME", requires = "dns")]
    host_name: Option<String>,
}

impl DnsFlags {
    pub(super) fn dns(&self, port: u16) -> Option<Dns> {
        let dns =
            Dns::new(self.dns.as_ref()?, port).initial_nodes(self.initial_nodes).first_host(self.first_host);
        Some(match &self.host_name {
            Some(name) => dns.host_name(name),
            None => dns,
        })
    }
}
