//! The services that tests share. Each further type of service is compiled with its own client, codecs and replica, which takes a second
//! or two. So does each `Primary<S>`, `Topic<T>` and `Table<K, V>`. A new test uses one of these, and sets its behaviour at run time.
//!
//! | the test needs | service |
//! |---|---|
//! | any service | [`Sum`](crate::in_memory::Sum) |
//! | the order of the commands, or proof that each was applied once | [`List`](crate::in_memory::List) |
//! | a call that is counted, blocks or panics, in either model; a snapshot that is slow or unreadable | [`HookedSum`](crate::in_memory::HookedSum) |
//! | large commands, replies or queries, in either model | [`Sizes`](crate::in_memory::Sizes) |
//! | rules of its own: timers, log time, events, or a mistake that a check must find | [`scripted::Scripted`] |
//! | a state that serde finds hard to write or to read | [`odd_state::OddState`] |
//! | replicas that share a state, or whose replies differ | [`account::Account`] |
//! | a record that fails on some nodes | [`fragile::Fragile`] |
//! | events for feeds, and commands with keys | [`shop::Shop`] |
//! | events with keys, to wait for | [`queues::Queues`] |
//! | a job, with its topic and its table | [`counts::Counts`], [`turnover::Turnover`] |
//!
//! A test defines a service itself only if the type is its subject. In `tests/library`, these are:
//!
//! | subject | where |
//! |---|---|
//! | messages that serde cannot carry | `services/skipped_variants.rs`, `services/traps.rs`, `upgrades/trees.rs` |
//! | associated constants such as `VERSION` | `upgrades/builds.rs` |
//! | a snapshot format or a job that the plain check must judge | `check/correct.rs`, `check/groups.rs` |
//! | a command that holds what its primary saw | `services/primary_backup.rs`, `services/timers.rs` |
//! | the model against which a whole folder checks its results | `groups/service.rs`, `history/service.rs` |
//! | a client that lacks some commands | `waiting/events.rs` |
//! | a fixture, an example or the fuzzer | `upgrades/fixtures`, `clocks/mod.rs`, `strangers/extremes.rs` |

pub mod account;
pub mod counts;
pub mod fragile;
pub mod odd_state;
pub mod queues;
pub mod replacement;
pub mod scripted;
pub mod shop;
pub(crate) mod sizes;
pub(crate) mod sums;
pub mod turnover;
