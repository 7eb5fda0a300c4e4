//! Finds a node's id and the other nodes from its host name. On the host `seats-1`, `--dns example.org` means:
//!
//! | node | address | |
//! |---|---|---|
//! | 1, 2, 3 | `seats-0.example.org`, `seats-1.example.org`, `seats-2.example.org` | form the cluster |
//! | 4, … | `seats-3.example.org`, … | join it, as voters |
//!
//! The initial members follow from the flags alone. So a name server that is slow or out of date cannot change them.

use std::time::Duration;

use clap::{Args, value_parser};
use lovebird_core::ports::runtime;

use crate::host::AutoJoin;
use crate::{Change, NodeBuilder, NodeId, Service, Standing, Status, Tls};

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// With `--auto-join`, a node looks for its cluster on so many hosts. A rescue may have left it on any of them.
const CANDIDATE_HOSTS: NodeId = 9;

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

/// A node's id, and the nodes that it knows at its start.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) id: NodeId,
    pub(super) members: Vec<(NodeId, String)>,
    pub(super) contacts: Vec<String>,
    pub(super) is_discovered: bool,
    pub(super) auto_join: Option<AutoJoin>,
}

impl DnsFlags {
    pub(super) fn place(
        &self,
        port: u16,
        join: &[String],
        joins_automatically: bool,
    ) -> Result<Option<Place>, String> {
        let Some(domain) = self.dns.as_ref().map(|domain| domain.trim_start_matches('.')) else {
            return Ok(None);
        };
        if domain.is_empty() || !domain.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
            return Err(format!(
                "invalid --dns {domain:?}: expected a domain without a port, such as seats.example.org"
            ));
        }
        let name = self
            .host_name
            .clone()
            .unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned());
        let host = name.split('.').next().unwrap_or_default();
        let (prefix, digits) = host.split_at(host.trim_end_matches(|c: char| c.is_ascii_digit()).len());
        let first = self.first_host;
        let Some(before) = digits.parse::<u32>().ok().and_then(|number| number.checked_sub(first)) else {
            return Err(format!(
                "--dns needs a host name that ends with a number from {first} on, but it is {host:?}: use --host-name"
            ));
        };
        let member = |id: NodeId, width: usize| {
            (id, format!("{prefix}{:0width$}.{domain}:{port}", id - 1 + u64::from(first)))
        };
        let initial = |width| (1..=self.initial_nodes).map(move |id| member(id, width));
        let (id, width) = (u64::from(before) + 1, if digits.starts_with('0') { digits.len() } else { 1 });
        let auto_join = joins_automatically.then(|| {
            let others = (1..=CANDIDATE_HOSTS).filter(|other| *other != id);
            let candidates = others.map(|other| member(other, width).1).collect();
            AutoJoin { candidates, initial_nodes: self.initial_nodes as usize }
        });
        if id <= self.initial_nodes && join.is_empty() {
            return Ok(Some(Place {
                id,
                members: initial(width).collect(),
                contacts: Vec::new(),
                is_discovered: true,
                auto_join,
            }));
        }
        // The name `db10` does not tell whether the first host is `db1` or `db01`.
        let mut contacts: Vec<_> =
            initial(width).chain(initial(digits.len())).map(|(_, address)| address).collect();
        contacts.extend_from_slice(join);
        contacts.retain(|contact| *contact != member(id, width).1);
        contacts.sort();
        contacts.dedup();
        Ok(Some(Place { id, members: vec![member(id, width)], contacts, is_discovered: true, auto_join }))
    }
}

impl Place {
    /// Whether new nodes become members without an operator.
    pub(super) fn admits_nodes(&self) -> bool {
        self.is_discovered || self.auto_join.is_some()
    }

    pub(super) fn apply<S: Service>(&self, builder: NodeBuilder<S>) -> NodeBuilder<S> {
        if self.is_discovered {
            tracing::info!(members = ?self.members, contacts = ?self.contacts, "by its host name, this is node {}", self.id);
        }
        self.members.iter().fold(
            builder
                .admit_nodes(self.admits_nodes())
                .auto_join(self.auto_join.clone())
                .id(self.id)
                .join(&self.contacts),
            |builder, (id, address)| builder.member(*id, address),
        )
    }

    /// Asks the cluster to add this node, until it is a voter. With `--auto-join`, the host does that.
    pub(super) async fn add_itself(self, tls: Option<Tls>, status: Box<dyn Fn() -> Status + Send>) {
        let Place { id: node, members, contacts, is_discovered, auto_join } = self;
        if !is_discovered || contacts.is_empty() || auto_join.is_some() {
            return;
        }
        let operator =
            tls.map_or_else(|| crate::operate(&contacts), |tls| crate::operate_tls(tls, &contacts));
        while !status().voters().contains(&node) {
            let change = Change::Add { node, address: members[0].1.clone(), standing: Standing::Voter };
            let Err(error) = operator.change(change, None, drop).await else { return };
            tracing::warn!(
                "this node has not joined its cluster yet, and tries again. If it has lost its disk, add --replace. {error}"
            );
            runtime::sleep(RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_gives_the_id_and_the_other_nodes() {
        let place = |host: &str, first_host| {
            let flags = DnsFlags {
                dns: Some("x".to_owned()),
                initial_nodes: 2,
                first_host,
                host_name: Some(host.to_owned()),
            };
            flags
                .place(7, &[], false)
                .ok()
                .flatten()
                .map(|place| format!("{} {:?} {:?}", place.id, place.members, place.contacts))
        };
        assert_eq!(place("s3-1.other", 0).unwrap_or_default(), r#"2 [(1, "s3-0.x:7"), (2, "s3-1.x:7")] []"#);
        assert_eq!(place("db03", 1).unwrap_or_default(), r#"3 [(3, "db03.x:7")] ["db01.x:7", "db02.x:7"]"#);
        assert_eq!([place("db", 0), place("db0", 1)], [None, None]);
    }
}
