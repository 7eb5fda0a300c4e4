//! Attacks a live cluster of three nodes through its gRPC handlers. The cluster must still serve an honest client.
//!
//! An input selects up to [`CALLS_MAX`] calls. They come from strangers, from unknown nodes, or in a member's name. Each field has an
//! extreme value, or a value near the true one. Some calls are damaged after encoding. Some never end, and some never read their replies.
//!
//! While these calls are still open, an honest client writes once, and reads linearizably from every node. It must find each of its
//! commands exactly once. No node may stop. Under the fuzzer, a panic in any thread is a failure, too.
//!
//! `tests/library/strangers/extremes.rs` runs the saved inputs and random inputs without a fuzzer.
//!
//! # Limits
//!
//! Without TLS, nodes do not authenticate callers. So no such cluster can survive the following messages, and no input produces them:
//!
//! - A believable forgery of a leader: appends with a plausible later term, or with the real leader's vote. (Empty heartbeats with the real
//!   leader's vote are sent.)
//! - A valid command of an operator that removes, replaces or moves a member.
//! - Commands in the honest client's session.
//!
//! The target does not test HTTP/2, false replies, valid snapshot files, or a cluster that is not formed yet.
//!
//! The nodes use real threads and real time, and one cluster serves many inputs. So a failure may also depend on timing or on earlier
//! inputs. Set `LOVEBIRD_FUZZ_PRINT` to print every call.

mod input;
mod requests;
mod call;
mod service;
mod victim;

pub use service::Counter;
pub use victim::Victim;

/// Maximum number of calls in one input.
const CALLS_MAX: usize = 16;
