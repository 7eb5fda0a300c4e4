//! The load: many callers that write and read, and the results that they see.

mod caller;
mod closed_loop;
mod fixed_count;
mod open_loop;

pub(crate) use caller::{Mix, Value};
pub(crate) use closed_loop::{ClosedLoop, Measurement, closed};
pub(crate) use fixed_count::call_in_all;
pub(crate) use open_loop::{OpenLoop, paced, paced_during};
