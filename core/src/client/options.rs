//! Options of a client.

use std::time::Duration;

#[allow(unused_imports, reason = "for the documentation")]
use super::Key;
use crate::format::identity::{ClusterName, GroupId};

/// Options of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The cluster that the client wants to reach. Nodes of other clusters refuse the client. By default, the client accepts any cluster
    /// that it finds at the given addresses.
    pub cluster: ClusterName,
    /// The group whose log the client writes and reads. By default 0. [`crate::node::Node::client`] always uses its node's group.
    pub group: GroupId,
    /// Timeout for each command and query. By default 5 s.
    pub timeout: Duration,
    /// The cluster forgets the client's session after this idle time, or when the client is dropped. By default an hour. The next command of the
    /// client then opens a new session. But if the outcome of an old command is still unknown when the session expires, nobody can find out
    /// this outcome any more. The cluster has room for 262,144 sessions. If many programs exit soon after they connect, choose a shorter time.
    pub session_expiry: Duration,
    /// The name of a [`Key`] expires after this idle time. By default a day. A plain [`OnceKey`](super::OnceKey) is
    /// remembered for as long.
    pub key_expiry: Duration,
}

crate::setters::setters!(ClientOptions { with_cluster(cluster: ClusterName), with_group(group: GroupId), with_timeout(timeout: Duration), with_session_expiry(session_expiry: Duration), with_key_expiry(key_expiry: Duration) });

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            cluster: ClusterName::default(),
            group: 0,
            timeout: Duration::from_secs(5),
            session_expiry: Duration::from_secs(3600),
            key_expiry: Duration::from_secs(24 * 3600),
        }
    }
}
