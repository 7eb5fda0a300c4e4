//! `tracing`, with a `warn!` and an `error!` that write to standard error while the program has no subscriber.
//!
//! **This crate is internal.** Lovebird's crates depend on it under the name `tracing`, so none of their warnings can miss it.
//!
//! A fallback subscriber would not do. A global one keeps the program from installing its own. And any subscriber, even a scoped
//! one, ends the bridge from `tracing` to the crate `log` for the whole process.
#![forbid(unsafe_code)]

use std::sync::atomic::{AtomicBool, Ordering};

#[doc(no_inline)]
pub use tracing::*;

#[doc(hidden)]
pub use tracing as __tracing;

static FALLS_BACK: AtomicBool = AtomicBool::new(false);

/// Turns the fallback on for the whole process. Whatever begins real work calls this: the start of a node, a transport over the
/// network, and the reading of certificates. So simulated runs and clusters in memory, whose faults are intended, stay quiet.
pub fn fall_back_to_stderr() {
    FALLS_BACK.store(true, Ordering::Relaxed);
}

#[doc(hidden)]
pub fn __is_unheard() -> bool {
    FALLS_BACK.load(Ordering::Relaxed) && dispatcher::get_default(Dispatch::is::<subscriber::NoSubscriber>)
}

#[doc(hidden)]
pub fn __print(level: Level, line: &str) {
    // The test runner captures only what `eprintln!` writes. That panics at a closed pipe, which must not end a node's task.
    let _ = std::panic::catch_unwind(|| eprintln!("lovebird: {level} {line}"));
}

/// Like `tracing::warn!`. The message must be a literal.
#[macro_export]
macro_rules! warn {
    ($($event:tt)+) => {{
        if $crate::__is_unheard() {
            $crate::__print($crate::Level::WARN, &$crate::__line!($($event)+));
        }
        $crate::__tracing::warn!($($event)+)
    }};
}

/// Like `tracing::error!`. The message must be a literal.
#[macro_export]
macro_rules! error {
    ($($event:tt)+) => {{
        if $crate::__is_unheard() {
            $crate::__print($crate::Level::ERROR, &$crate::__line!($($event)+));
        }
        $crate::__tracing::error!($($event)+)
    }};
}

/// Formats the message of an event, followed by its fields.
#[doc(hidden)]
#[macro_export]
macro_rules! __line {
    ($message:literal $($arguments:tt)*) => { ::std::fmt::format(::std::format_args!($message $($arguments)*)) };
    (target: $target:expr, $($rest:tt)+) => { $crate::__line!($($rest)+) };
    ($name:ident = %$value:expr, $($rest:tt)+) => {
        ::std::format!("{} {}={}", $crate::__line!($($rest)+), ::std::stringify!($name), $value)
    };
    ($name:ident = $(?)? $value:expr, $($rest:tt)+) => {
        ::std::format!("{} {}={:?}", $crate::__line!($($rest)+), ::std::stringify!($name), $value)
    };
    (%$name:ident, $($rest:tt)+) => { $crate::__line!($name = %$name, $($rest)+) };
    ($(?)? $name:ident, $($rest:tt)+) => { $crate::__line!($name = ?$name, $($rest)+) };
}
