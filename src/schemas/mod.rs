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

// A simulated build has no JSON and no real files. It only needs the derives of a service's types to compile.
#[cfg(not(madsim))]
mod document;
#[cfg(not(madsim))]
mod file;
#[cfg(not(madsim))]
mod compare;
#[cfg(all(test, not(madsim)))]
mod tests;

#[cfg(not(madsim))]
pub use document::Schemas;
#[cfg(not(madsim))]
pub use file::Failure;
pub use schemars::{self, JsonSchema};
