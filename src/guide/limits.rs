//! Page 11: the limits, and what happens when you exceed a limit.
//!
//! If a limit is exceeded, the caller gets an error or has to wait. Acknowledged commands are never lost.
//!
//! # Sizes
//!
//! | item | limit | beyond the limit |
//! |---|---|---|
//! | a command | 16 MiB | it is refused: [`NotCommitted`](crate::ProposeError::NotCommitted) |
//! | a reply | 32 MiB | the command is carried out, but the caller does not get the reply |
//! | a query, and an answer | 16 MiB | the caller gets [`QueryError::Codec`](crate::QueryError::Codec) |
//! | the state | the memory of the node with the least memory | the operating system kills the process |
//! | the [events](crate::Context::emit) of one record | 8 MiB | the command is carried out, but subscribers of events get an error for it |
//! | a state in a [replay](super::history) | by default 1 GiB | the node refuses the replay |
//! | [groups](super::groups) | 4,096, under at most 256 names | the cluster does not create the name |
//!
//! Lovebird keeps the state in memory. If the method `snapshot` clones the state, the clone needs the same amount of memory again.
//! [Page 9](super::large_states) shows how to make this clone cheap.
//!
//! # Load
//!
//! | item | limit | beyond the limit |
//! |---|---|---|
//! | commands that wait in one client | 131,072 commands, or 64 MiB | new commands are refused at once |
//! | queries that wait in one client | 131,072 queries, or 64 MiB | new queries are refused at once |
//! | time until a reply or an answer | the client's timeout, by default 5 s | the caller gets an error. [Page 5](super::retries) says what to do |
//! | memory that a node uses for its callers | [`Limits::held_bytes`](crate::Limits::held_bytes), by default 256 MiB | the node refuses new requests. Retrying is safe |
//! | unread replies of one connection | a quarter of the free `held_bytes`, at least 64 KiB | the node refuses requests, and drops replies |
//! | replies that a group stores for retries | 64 MiB | a retry gets [`ReplyGone`](crate::ProposeError::ReplyGone) |
//! | recent outputs for [subscribers](super::history) | 8 MiB for each group, about 64 MiB in all | older outputs come from a replay |
//! | connections from clients | [`Limits::connections`](crate::Limits::connections), by default 1,024 | the node closes the connection that has been idle longest |
//!
//! Set the limits for memory and for connections with [`NodeBuilder::limits`](crate::NodeBuilder::limits).
//! [`lovebird::limits`](crate::limits) lists all limits of a node.
//!
//! # Retries
//!
//! | item | limit | beyond the limit |
//! |---|---|---|
//! | clients that proposed a command in the last hour | 262,144 | new clients are refused, until old ones have been idle for an hour |
//! | names of [idempotency keys](crate::Key) | 256 MiB, about 370,000 random names | new names are refused, until old ones have been unused for a day |
//!
//! You can shorten the hour and the day in this table with [`ClientOptions`](crate::ClientOptions).
//!
//! # Disk
//!
//! A node takes a snapshot after 100,000 records, or after 64 MiB of records. Followers take theirs up to a third earlier. Then the node
//! deletes all but the last 10,000 records from its log. You can change these numbers with
//! [`snapshot_every`](crate::NodeBuilder::snapshot_every) and [`keep_records`](crate::NodeBuilder::keep_records).
//! [`keep`](crate::NodeBuilder::keep) keeps older snapshots and records on purpose.
//!
//! - For a slow follower, the leader keeps up to 4 GiB of records. Beyond that, the follower receives a snapshot.
//! - A node that was offline for a long time receives a snapshot instead of the missing commands.
//! - A [subscriber](crate::Client::subscribe) that is too far behind gets [`SubscribeError::Purged`](crate::SubscribeError::Purged). The
//!   subscriber can [continue with the state](crate::Subscription::or_state).
//! - If a disk is full or fails, its node stops, and the others continue. Correct the cause, then start the node again.
//!
//! # A slow or broken service
//!
//! - A slow `apply` delays all commands after it.
//! - If `query` panics, only the caller of this query gets an error.
//! - If `apply` panics, every node stops at that command. [`StateMachine`](crate::StateMachine#a-record-that-panics) describes how to
//!   recover.
//!
//! Next: [security](crate::security), and then [monitoring](super::monitoring).
