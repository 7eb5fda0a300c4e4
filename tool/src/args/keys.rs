//! The arguments of `keys`.

use lovebird::operations::KeyBudgets;

#[derive(Debug, clap::Args)]
pub(crate) struct Keys {
    /// Let each Raft group take this many plain and timed keys even when the nodes' memory for keys is full. It has
    /// an effect only above 1048576. The budget for their replies grows to at least 32 bytes per key.
    #[arg(long, value_name = "COUNT")]
    max_keys: Option<u64>,
    /// Let each Raft group keep this many MiB of replies to plain and timed keys even when that memory is short.
    #[arg(long, value_name = "MIB")]
    max_reply_mib: Option<u32>,
    /// Let the numbered keys of each Raft group take at least this many MiB.
    #[arg(long, value_name = "MIB")]
    max_name_mib: Option<u32>,
    /// Let each Raft group store at least this many MiB of replies for numbered keys and client sessions.
    #[arg(long, value_name = "MIB")]
    max_session_reply_mib: Option<u32>,
    /// The Raft group to act on, such as orders/17 or 0. Give the name of a sharded service to select all its
    /// shards.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<String>,
    /// Act on all Raft groups that take commands. In a sharded cluster, a raise needs this option or --group.
    #[arg(long, conflicts_with = "group")]
    pub(crate) all: bool,
}

impl Keys {
    /// The budgets that the options ask for, if any. A budget of 0 raises nothing.
    pub(crate) fn wish(&self) -> Option<KeyBudgets> {
        let bytes = |mib: Option<u32>| u64::from(mib.unwrap_or(0)) << 20;
        let wish = KeyBudgets::default()
            .with_keys(self.max_keys.unwrap_or(0))
            .with_reply_bytes(bytes(self.max_reply_mib))
            .with_name_bytes(bytes(self.max_name_mib))
            .with_session_reply_bytes(bytes(self.max_session_reply_mib));
        let size = self.max_reply_mib.or(self.max_name_mib).or(self.max_session_reply_mib);
        (self.max_keys.is_some() || size.is_some()).then_some(wish)
    }
}
