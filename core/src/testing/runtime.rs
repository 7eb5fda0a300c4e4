//! Checks that the runtime of this build does what openraft expects.

use openraft_rt::testing::Suite;

/// Runs openraft's test suite for runtimes on [`runtime::Raft`](crate::ports::runtime::Raft).
///
/// The suite creates its runtimes itself. So call this function from a plain test, outside any runtime and outside any simulation.
///
/// # Panics
/// Panics if the runtime fails the suite.
// Only a program that calls an inline function compiles it.
#[inline]
pub fn runtime_suite() {
    Suite::<crate::ports::runtime::Raft>::test_all();
}
