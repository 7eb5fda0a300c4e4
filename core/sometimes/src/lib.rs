//! Marks points in the code that a simulation must reach now and then. It can happen that an injected fault has no effect. Without such
//! points, nobody would notice that.
//!
//! [`sometimes!`] marks a point. In an ordinary build, the macro does nothing. The simulated build counts how often each point is reached,
//! and the simulator reports the points that were never reached. The idea comes from TigerBeetle's coverage marks and Antithesis'
//! "sometimes assertions". The simulator also crashes nodes and cuts links exactly at such points.
//!
//! The linker collects the list of points, and the macro needs unsafe code for this. A crate that forbids unsafe code can use such a macro
//! only if the macro comes from another crate. So this separate crate defines the macro. Use the macro under the name
//! `lovebird::services::sometimes!`.
#![forbid(unsafe_code)]

#[cfg(madsim)]
mod points;
#[cfg(madsim)]
mod observer;

#[cfg(madsim)]
#[doc(hidden)]
pub use observer::{set_observer, unobserved};
#[cfg(madsim)]
#[doc(hidden)]
pub use points::{POINTS, linkme};
#[cfg(madsim)]
pub use points::{Point, points};

/// Marks a point that a simulation must reach now and then. The text is a sentence that describes the point.
///
/// The simulator counts how often each mark is reached. It also crashes a node, or cuts its links, at the moment
/// when the node reaches a mark. In an ordinary build, a mark compiles to nothing.
///
/// ```
/// # let is_late = true;
/// if is_late {
///     lovebird_sometimes::sometimes!("a reply comes after its caller has given up");
/// }
/// ```
///
/// If there is a condition, the point counts as reached only when the condition is true. Only the simulated build evaluates the condition:
///
/// ```
/// # let reads = [1, 2];
/// lovebird_sometimes::sometimes!(reads.len() > 1, "several reads share a round");
/// ```
#[macro_export]
macro_rules! sometimes {
    ($what:literal) => {
        $crate::__mark!($what)
    };
    ($condition:expr, $what:literal) => {
        $crate::__mark!($what, $condition)
    };
}

// This crate selects the expansion. A `cfg` within the expansion would be evaluated in the user's crate, where the
// compiler warns about the unknown name `madsim`.
#[cfg(not(madsim))]
#[doc(hidden)]
#[macro_export]
macro_rules! __mark {
    ($($ignored:tt)*) => {{}};
}

#[cfg(madsim)]
#[doc(hidden)]
#[macro_export]
macro_rules! __mark {
    ($what:literal) => {{
        static POINT: $crate::Point = $crate::Point::new($what, ::std::file!(), ::std::module_path!());
        #[$crate::linkme::distributed_slice($crate::POINTS)]
        #[linkme(crate = $crate::linkme)]
        static LISTED: &'static $crate::Point = &POINT;
        POINT.reach();
    }};
    ($what:literal, $condition:expr) => {{
        if $condition {
            $crate::__mark!($what);
        }
    }};
}
