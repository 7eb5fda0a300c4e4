//! Finds a node's id and the other nodes from its host name.

use lovebird_core::error::StartError;
use lovebird_core::format::identity::NodeId;

use crate::host::Config;

/// A node that joins automatically looks for its cluster on so many hosts. A rescue may have left it on any of them.
const CANDIDATE_HOSTS: NodeId = 9;

/// Hosts whose names differ only in a trailing number, as in a StatefulSet of Kubernetes. It is the argument of
/// [`NodeBuilder::dns`](crate::NodeBuilder::dns). On the host `seats-1`, the domain `example.org` means:
///
/// | node | host | |
/// |---|---|---|
/// | 1, 2, 3 | `seats-0.example.org`, `seats-1.example.org`, `seats-2.example.org` | form the cluster |
/// | 4, … | `seats-3.example.org`, … | join it, as voters |
///
/// The initial members follow from these settings alone. So a name server that is slow or out of date cannot change them.
#[derive(Clone, Debug)]
#[must_use]
pub struct Dns {
    domain: String,
    port: u16,
    initial_nodes: u64,
    first_host: u32,
    host_name: String,
}

impl Dns {
    /// Each node must be reachable at `HOST.domain`, on `port`.
    pub fn new(domain: &str, port: u16) -> Self {
        let domain = domain.trim_start_matches('.').to_owned();
        Dns { domain, port, initial_nodes: 3, first_host: 0, host_name: own_host_name() }
    }

    /// Sets the number of nodes that first form the cluster, from 1 to 9. The default is 3. Never change it, even when the cluster
    /// grows or shrinks.
    pub fn initial_nodes(self, initial_nodes: u64) -> Self {
        Dns { initial_nodes, ..self }
    }

    /// Sets the number at the end of the host name of node 1. The default is 0.
    pub fn first_host(self, first_host: u32) -> Self {
        Dns { first_host, ..self }
    }

    /// Uses this name instead of the machine's own.
    pub fn host_name(self, name: impl Into<String>) -> Self {
        Dns { host_name: name.into(), ..self }
    }

    /// The id of this node, for example to choose its certificate.
    ///
    /// # Errors
    /// [`StartError::Config`] if a setting is invalid, or if the host name does not end with a fitting number.
    pub fn node_id(&self) -> Result<NodeId, StartError> {
        let Dns { domain, first_host, .. } = self;
        if domain.is_empty() || !domain.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
            return Err(StartError::Config(format!(
                "invalid --dns {domain:?} (`Dns::new`): expected a domain without a port, such as seats.example.org"
            )));
        }
        if !(1..=CANDIDATE_HOSTS).contains(&self.initial_nodes) {
            return Err(StartError::Config(format!(
                "`Dns::initial_nodes` must be from 1 to {CANDIDATE_HOSTS}"
            )));
        }
        let (prefix, digits) = self.prefix_and_digits();
        match digits.parse::<u32>().ok().and_then(|number| number.checked_sub(*first_host)) {
            Some(before) => Ok(u64::from(before) + 1),
            None => Err(StartError::Config(format!(
                "--dns (`NodeBuilder::dns`) needs a host name that ends with a number from {first_host} on, but it is \
                 \"{prefix}{digits}\": use --host-name (`Dns::host_name`)"
            ))),
        }
    }

    fn prefix_and_digits(&self) -> (&str, &str) {
        let host = self.host_name.split('.').next().unwrap_or_default();
        host.split_at(host.trim_end_matches(|c: char| c.is_ascii_digit()).len())
    }

    /// Fills in the node's id and the other nodes. An address that the program has given for a member stays.
    pub(super) fn configure(&self, config: &mut Config) -> Result<(), StartError> {
        let id = self.node_id()?;
        if ![0, id].contains(&config.id) {
            return Err(StartError::Config(format!(
                "by its host name, this is node {id}, not node {}: leave out `NodeBuilder::id`",
                config.id
            )));
        }
        config.id = id;
        let (prefix, digits) = self.prefix_and_digits();
        let width = if digits.starts_with('0') { digits.len() } else { 1 };
        let address = |id: NodeId, width: usize| {
            format!("{prefix}{:0width$}.{}:{}", id - 1 + u64::from(self.first_host), self.domain, self.port)
        };
        if let Some(auto_join) = &mut config.auto_join {
            let others = (1..=CANDIDATE_HOSTS).filter(|other| *other != id);
            auto_join.candidates = others.map(|other| address(other, width)).collect();
            auto_join.initial_nodes = self.initial_nodes as usize;
        }

        let initial = 1..=self.initial_nodes;
        let members = if initial.contains(&id) && config.join.is_empty() {
            initial
        } else {
            // The name `db10` does not tell whether the first host is `db1` or `db01`.
            config
                .join
                .extend(initial.flat_map(|other| [address(other, width), address(other, digits.len())]));
            config.join.retain(|contact| *contact != address(id, width));
            config.join.sort();
            config.join.dedup();
            id..=id
        };
        for member in members {
            config.members.entry(member).or_insert_with(|| address(member, width));
        }
        tracing::info!(members = ?config.members, contacts = ?config.join, "by its host name, this is node {id}");
        Ok(())
    }
}

#[cfg(unix)]
fn own_host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn own_host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_gives_the_id_and_the_other_nodes() {
        let place = |host: &str, first_host| {
            let mut config = Config::default();
            Dns::new("x", 7)
                .initial_nodes(2)
                .first_host(first_host)
                .host_name(host)
                .configure(&mut config)
                .ok()?;
            Some(format!("{} {:?} {:?}", config.id, config.members, config.join))
        };
        assert_eq!(place("s3-1.other", 0).unwrap_or_default(), r#"2 {1: "s3-0.x:7", 2: "s3-1.x:7"} []"#);
        assert_eq!(place("db03", 1).unwrap_or_default(), r#"3 {3: "db03.x:7"} ["db01.x:7", "db02.x:7"]"#);
        assert_eq!([place("db", 0), place("db0", 1)], [None, None]);
    }
}
