//! Finds the changes of a service's JSON that would break an old caller or reader, with one plain `#[test]`.
//!
//! ```no_run
//! use lovebird::schemas::{JsonSchema, Schemas};
//!
//! #[derive(serde::Serialize, JsonSchema)]
//! #[schemars(crate = "lovebird::schemas::schemars")]
//! struct Paid {
//!     cents: u64,
//! }
//!
//! Schemas::new().output::<Paid>("events").check("schemas.json");
//! ```
//!
//! **This checks JSON only.** Whether a new build still reads its stored bincode is a question for
//! [`Workload::previous`](crate::check::Workload::previous). [The guide](crate::guide::schemas) lists the rules.
//!
//! # Corner cases
//!
//! - Schemas do not show `#[serde(alias)]` and `#[serde(other)]`. A rename with an alias is reported, and a removed alias is missed.
//! - They do not show the width of an integer that is a map's key. An enum as a key counts as any string if a variant has a doc comment.
//!   Otherwise its variants count as fields, so a removed one is also reported in an output.
//! - They do not show a default that `skip_serializing_if` would skip, so the test misses its change.
//! - In an untagged enum, a value only has to fit some variant. The test misses that another variant now takes it first.
//! - A server's document allows `null` for each float in an output, because NaN is sent so. It hides a change from `f64` to `Option<f64>`.
//! - A default that differs in each run, such as the present time, fails the test each time. Use an `Option`.
//! - It ignores names that are not sent, such as `operationId` and the names of types. A client that is generated anew may use them.

// A simulated build has no JSON and no real files. It only needs the derives of a service's types to compile.
#[cfg(not(madsim))]
mod document;
#[cfg(not(madsim))]
mod file;
#[cfg(not(madsim))]
mod compare;
#[cfg(not(madsim))]
pub(crate) mod spelling;
#[cfg(all(test, not(madsim)))]
mod tests;

#[cfg(not(madsim))]
pub use compare::breaks_for_readers;
#[cfg(not(madsim))]
pub use document::Schemas;
#[cfg(not(madsim))]
pub use file::Failure;
pub use schemars::{self, JsonSchema};
