//! Catches panics in the users' code and turns them into text, so that the rest of the node can continue.
//!
//! Panics can be caught only with `panic = "unwind"`, the default. With `panic = "abort"`, every panic ends the process.

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::ports::runtime;

/// Runs `code`. If `code` panics, returns the text of the panic.
///
/// After a panic, do not use any value that `code` may have left half-changed.
pub(crate) fn contain<T>(code: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code)).map_err(into_text)
}

fn into_text(panic: Box<dyn Any + Send>) -> String {
    let text = panic_text(&*panic);
    // The panic may contain a value of a user's type. Dropping that value may panic, too.
    if let Err(another) = catch_unwind(AssertUnwindSafe(|| drop(panic))) {
        std::mem::forget(another);
    }
    text
}

/// The text of a panic.
pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "it gave no text".to_owned()
    }
}

/// Owns a value of a user's type. The value may be deeply nested, so it is dropped on a thread with a large stack. If its `drop` panics,
/// the panic is logged, and the current thread or task continues.
pub(crate) struct UserValue<T: Send>(Option<T>);

impl<T: Send> UserValue<T> {
    pub(crate) fn new(value: T) -> Self {
        UserValue(Some(value))
    }
}

impl<T: Send> Deref for UserValue<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("the value is taken out only when it is dropped")
    }
}

impl<T: Send> DerefMut for UserValue<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("the value is taken out only when it is dropped")
    }
}

impl<T: Send> Drop for UserValue<T> {
    fn drop(&mut self) {
        drop_contained(std::any::type_name::<T>(), &mut || drop(self.0.take()));
    }
}

/// Not generic, so that a user's crate does not compile it again for each type.
fn drop_contained(type_name: &str, drop: &mut (dyn FnMut() + Send)) {
    runtime::on_large_stack(&mut || {
        if let Err(panic) = contain(&mut *drop) {
            crate::throttled!(error, %panic, "`drop` of {type_name} panicked; the node goes on");
        }
    });
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    struct Awkward;

    impl Drop for Awkward {
        fn drop(&mut self) {
            panic!("out of luck while dropping");
        }
    }

    struct Nested(Option<Box<Nested>>);

    #[test]
    fn deeply_nested_value_is_dropped_where_the_stack_is_large() {
        let nested = (0..100_000).fold(Nested(None), |inner, _| Nested(Some(Box::new(inner))));
        assert!(nested.0.is_some());
        drop(UserValue::new(nested));
    }

    #[test]
    fn a_drop_that_panics_goes_no_further_even_while_another_panic_unwinds() {
        drop(UserValue::new(Awkward));
        let unwound = contain(|| {
            let _owned = UserValue::new(Awkward);
            panic!("the first panic");
        });
        assert_eq!(unwound, Err::<(), _>("the first panic".to_owned()));
    }

    #[test]
    fn a_panic_whose_value_panics_when_it_is_dropped_goes_no_further() {
        let panicked = contain(|| std::panic::panic_any(Awkward));
        assert_eq!(panicked, Err::<(), _>("it gave no text".to_owned()));
    }
}
