//! The load: many callers that write and read, and the results that they see.

mod caller;
mod closed_loop;
mod open_loop;

pub(crate) use caller::{Mix, Value};
pub(crate) use closed_loop::{ClosedLoop, Measurement, closed};
pub(crate) use open_loop::{OpenLoop, paced, paced_during};
