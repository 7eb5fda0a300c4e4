//! Adds the input and the source line to a panic in the user's code.

use lovebird::check::engine::panics::catch;

use super::panic_silently;

/// Calls `code`. If that panics, the panic goes on with a longer text, which begins with `call` and the line. So the
/// node handles the panic as in production, and each report that quotes it has these details.
pub(super) fn explaining<T>(call: impl FnOnce() -> String, code: impl FnOnce() -> T) -> T {
    catch(|| Ok(code())).unwrap_or_else(|panic| panic_silently(&format!("{} {panic}", call())))
}
