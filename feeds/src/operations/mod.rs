//! All that concerns the feeds, sources and jobs of a program together.
//!
//! | module | job |
//! |---|---|
//! | `plan`, `validation` | collect and check what a program has declared |
//! | `live` | takes the feeds and sources that a program adds later |
//! | `node`, `outside`, `offline` | run that within a node, in another process, or without a cluster for `lovebird::check` |
//! | `operators` | their questions and orders |
//! | `reshape` | carries feeds and jobs into a reshaped cluster |

pub(crate) mod plan;
mod validation;
pub(crate) mod live;
pub(crate) mod node;
mod outside;
#[doc(hidden)]
pub mod offline;
pub(crate) mod operators;
#[doc(hidden)]
pub mod reshape;
