//! Serves the backups of release 0.2.1, whose groups have no common instant.
//!
//! Its tool copies the registry, then each link's targets, and then their source. It *carries* the records between
//! each feed's checkpoint and the end of the source's copy, as a [tail](tails) in the registry's snapshot. A
//! [node] still answers that tool, and a pump still delivers those tails.
//!
//! A backup at a cut needs none of this, because its logs have the records.

pub(crate) mod node;
pub(crate) mod tails;
