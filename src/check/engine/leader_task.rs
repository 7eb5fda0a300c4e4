//! A leader's task without the types of its service.

use std::any::Any;
use std::sync::Arc;

use lovebird_core::format::codec::CodecError;

use super::Finding;
use super::family::drawn;
use crate::Context;
use crate::check::Rng;

type Plan = Arc<dyn Fn(&dyn Any, &Context, &mut Rng) -> Result<Option<Vec<u8>>, CodecError> + Send + Sync>;

/// Reads the state of its group, and plans a command for that group.
#[derive(Clone)]
pub struct LeaderTask {
    /// Whether a command can enter the log only in the term in which it was planned.
    pub is_fenced: bool,
    pub(in crate::check) plan: Plan,
}

impl LeaderTask {
    /// Returns the encoded proposal, or `None` if there is nothing to do.
    pub fn plan(
        &self,
        state: &dyn Any,
        context: &Context,
        rng: &mut Rng,
    ) -> Result<Option<Vec<u8>>, Finding> {
        drawn("command of the leader's task", || (self.plan)(state, context, rng))
    }
}
