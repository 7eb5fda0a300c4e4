//! Sessions make it safe to send a command again.
//!
//! A session is a client's identity in the log. A control entry opens the session and gives it an id. No two sessions get the same id, even
//! if a new cluster is created from the backup of an old cluster (`Sessions::begin`). Each command carries the id of its session and a
//! sequence number: 1, 2, 3 and so on. A command takes effect at most once, even if the client sends it several times.
//!
//! # How a command is admitted
//!
//! `Sessions` decides whether a command may enter the log. The decision depends only on the valid log entries ([`crate::format::fence`]).
//! The decision does not depend on a clock, on the configuration or on the order of a hash map. There are two copies of `Sessions`:
//!
//! - The *applied* copy (`SessionTable`) is part of each replica, and changes when an entry is applied. The applied copy also keeps the
//!   replies that clients may still ask for.
//! - The *working* copy belongs to the leader, and changes when an entry is proposed. When the leader applies its own barrier, it creates
//!   the working copy from the applied copy.
//!
//! The fence makes sure that the replicas apply exactly the entries that the leader has proposed. So both copies reach the same decisions,
//! and the leader never proposes a command that the applied copy would refuse.
//!
//! # The rules
//!
//! - An *ordered* session accepts only the next sequence number. A command with a higher number is too early, and a command with a lower
//!   number is a duplicate. So commands are applied in the order in which the client sent them, even if the leader changes.
//! - An *unordered* session accepts each sequence number once, in any order. Unordered sessions are for callers that send their requests
//!   over many connections.
//! - Each command also carries a lower limit ([`Number::lowest`]). The client no longer needs replies to commands below this limit. The
//!   session drops these replies, and refuses these commands for ever.
//! - Each session has an expiry time. If no client uses the session for this time, the session expires. When the replicas apply the first
//!   entry after the expiry, they remove the session. From version 9 on, a jump of log time does not count, and a client that is dropped
//!   closes its session. Otherwise a session that has a name or a command is never removed before it expires.
//! - When the memory for sessions is full, the cluster refuses new sessions, and the error names this reason. Sessions with a name have a
//!   separate memory limit, [`KEY_BYTES_MAX`]. So even if callers use very many names, clients can still open sessions without a name. The
//!   maximum number of sessions without a name is [`CLIENTS_MAX`]. When the maximum is reached, a new session replaces a session that has
//!   no command yet. The client of the replaced session loses no command, and simply opens another session.
//! - If a client opens a session with a name that is already in use, the client gets the existing session. After a session has expired, the
//!   cluster refuses its name. The cluster remembers the last [`GONE_NAMES_MAX`] expired names. From version 4 of the library on, it
//!   refuses only the numbers up to the last one that the name has used.
//! - The replies of all sessions together take at most [`REPLY_BYTES_MAX`]. Above this limit, the cluster drops replies. The sessions that
//!   were idle for the longest time lose their replies first. If a client repeats a command whose reply was dropped, the client gets an
//!   error that contains the command's log index. The command is not applied again.
//! - Sessions without a name keep the replies and log indexes of at most [`COMMANDS_MAX`] commands in total. Above this limit, the cluster
//!   drops the replies and log indexes of older commands. The sessions that were idle for the longest time lose this data first. Each
//!   session keeps the data of its last command, and still recognises its older commands as duplicates.
//!
//! All replicas must reach the same decisions from the same log. So only an entry of the log can raise the [`KeyBudgets`].
//! Their defaults and all other limits are a part of the log format, like
//! the layout of an entry. The version in the log decides which rules apply ([`crate::format::versions`]). Version 0 has an older rule,
//! from release 0.1: when the memory is full, a new session replaces the session that was idle for the longest time (`WhenFull`).

pub(crate) mod batch_name;
mod budgets;
mod shared_map;
mod rules;
mod links;
mod once;
mod replies;
#[doc(hidden)]
pub mod scope;
mod sections;
mod table;
#[cfg(all(test, not(madsim)))]
mod tests;

use serde::{Deserialize, Serialize};

use crate::format::record::Number;

pub use budgets::{KeyBudgets, KeyUsage};
pub(crate) use links::Links;
pub(crate) use once::{Aging, KeptBatch, Known};
pub(crate) use rules::{Admission, Sessions, WhenFull};
pub(crate) use table::{Kept, SessionTable};

/// Maximum number of sessions without a name. Each client that has proposed a command recently has one session without a name.
pub const CLIENTS_MAX: usize = 1 << 18;

/// Sessions without a name keep the log indexes and replies of at most this number of commands in total. This data answers duplicates.
pub const COMMANDS_MAX: usize = 1 << 20;

/// Default budget for sessions with a name, in bytes. The memory is estimated with [`KEY_BYTES`] and [`KEY_COMMAND_BYTES`]. The limit
/// allows about 370,000 sessions, if each session has a name of 36 bytes and one command.
pub const KEY_BYTES_MAX: usize = 256 << 20;

/// Default budget for the number of [keys](crate::client::OnceKey) in a group, before version 9 of the library's rules.
pub const ONCE_KEYS_MAX: usize = 1 << 20;

/// Estimated memory for one session with a name, in bytes. This estimate does not include the name itself, which is stored twice.
pub const KEY_BYTES: usize = 512;

/// Estimated memory for one command of a session with a name, in bytes. This estimate does not include the reply.
pub const KEY_COMMAND_BYTES: usize = 128;

/// Maximum number of sessions in release 0.1. This limit includes sessions with a name and sessions without a name.
pub(crate) const SESSIONS_MAX_0_1: usize = 1 << 16;

/// Maximum number of expired names that the cluster remembers.
pub const GONE_NAMES_MAX: usize = 1 << 16;

/// Default budget for the total size of the stored replies in a group, in bytes. The sessions store replies to answer duplicates.
pub const REPLY_BYTES_MAX: usize = 64 << 20;

/// The longest name of a session, in bytes.
pub const NAME_BYTES_MAX: usize = 256;

/// The longest expiry time of a session, in milliseconds: a year.
pub const EXPIRY_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

/// The order in which a session accepts its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Order {
    /// The session accepts commands in the order of their sequence numbers, without a gap.
    Ordered,
    /// The session accepts commands in any order, but each command only once.
    Unordered,
}

/// Opens a session, or finds an open session by its name. Each record in a `Sessions` entry contains one `Opening`, encoded in bincode 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The name of the session; empty for a session without a name.
    pub name: String,
    /// Idle time after which the session expires, in milliseconds of log time.
    pub expiry_ms: u64,
    /// The order in which the session accepts commands.
    pub order: Order,
}

impl Opening {
    /// Checks that this request for a session may enter the log. The error is a text for the user.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.name.len() > NAME_BYTES_MAX {
            let bytes = self.name.len();
            return Err(format!(
                "the session's name has {bytes} bytes; at most {NAME_BYTES_MAX} are allowed"
            ));
        }
        if !(1..=EXPIRY_MS_MAX).contains(&self.expiry_ms) {
            let given = self.expiry_ms;
            return Err(format!("invalid session expiry of {given} ms: expected 1 to {EXPIRY_MS_MAX} ms"));
        }
        Ok(())
    }
}

/// The reply to an [`Opening`], encoded in bincode 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opened {
    /// The session is open.
    Session(u64),
    /// The session with this name has expired.
    Gone,
    /// There is no memory for another session. Sessions with a name and sessions without a name have separate limits.
    Full,
}
