//! Catches a panic with its line, and keeps it out of the test's output. Panics elsewhere reach the earlier hook.

use std::backtrace::Backtrace;
use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::Once;

/// Paths with these parts belong to the standard library or to a dependency.
const FOREIGN_FOLDERS: [&str; 5] =
    ["/rustc/", "/rustlib/", "/rust/deps/", "/registry/src/", "/git/checkouts/"];

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `code`. If that fails through a panic, the error has its line, even if `code` has caught the panic itself.
pub fn catch<T>(code: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    install_hook();
    let was_catching = IS_CATCHING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(code));
    IS_CATCHING.set(was_catching);

    let line = LAST.take();
    let text = match result {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(text)) => text,
        Err(payload) => match payload.downcast::<String>() {
            Ok(text) => *text,
            Err(payload) => (*payload.downcast_ref::<&str>().unwrap_or(&"it gave no text")).to_owned(),
        },
    };
    Err(line.map_or_else(|| text.clone(), |line| format!("panicked at {line}: {text}")))
}

fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let earlier = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if IS_CATCHING.get() && cfg!(panic = "unwind") { LAST.set(line_of(info)) } else { earlier(info) }
        }));
    });
}

/// For a panic in other people's code, such as an overflow in `sum`, this is the user's line that has called it.
fn line_of(info: &PanicHookInfo<'_>) -> Option<String> {
    let line = info.location()?.to_string();
    if !is_foreign(&line) {
        return Some(line);
    }
    let backtrace = Backtrace::force_capture().to_string();
    let mut callers = backtrace.lines().filter_map(|line| line.trim().strip_prefix("at "));
    let caller = callers.find(|caller| !is_foreign(caller) && !caller.contains(file!()));
    Some(caller.map_or(line, |caller| caller.trim_start_matches("./").to_owned()))
}

fn is_foreign(path: &str) -> bool {
    ["library/core/", "library/alloc/", "library/std/"].iter().any(|folder| path.starts_with(folder))
        || FOREIGN_FOLDERS.iter().any(|folder| path.contains(folder))
}
