//! An error type that remembers each of its values, even those that an untagged enum or a flattened `Option` drops.

use std::cell::RefCell;
use std::fmt::{self, Display};

use serde::de::{Error, Expected, Unexpected};

/// Why a type has refused a part of its input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// How the type describes itself.
    Expected(String),
    Missing(&'static str),
    /// A field has come twice.
    Repeated,
    Other,
}

thread_local! {
    /// serde creates an error without any context, so there is no other place for these. `None` outside a recording.
    static REASONS: RefCell<Option<Vec<Reason>>> = const { RefCell::new(None) };
}

/// Also returns the reasons of all objections that `read` has raised.
pub(super) fn recording<T>(read: impl FnOnce() -> T) -> (T, Vec<Reason>) {
    REASONS.set(Some(Vec::new()));
    let result = read();
    (result, REASONS.take().unwrap_or_default())
}

/// Has the same text as serde_json's error.
#[derive(Debug)]
pub(super) struct Objection(pub(super) serde_json::Error);

impl Objection {
    fn new(reason: Reason, error: serde_json::Error) -> Objection {
        REASONS.with_borrow_mut(|reasons| {
            if let Some(reasons) = reasons {
                reasons.push(reason);
            }
        });
        Objection(error)
    }
}

impl Error for Objection {
    fn custom<T: Display>(text: T) -> Self {
        Objection::new(Reason::Other, Error::custom(text))
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Objection::new(Reason::Expected(expected.to_string()), Error::invalid_type(found, expected))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Objection::new(Reason::Expected(expected.to_string()), Error::invalid_value(found, expected))
    }

    fn missing_field(name: &'static str) -> Self {
        Objection::new(Reason::Missing(name), Error::missing_field(name))
    }

    fn duplicate_field(name: &'static str) -> Self {
        Objection::new(Reason::Repeated, Error::duplicate_field(name))
    }
}

impl Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Objection {}
