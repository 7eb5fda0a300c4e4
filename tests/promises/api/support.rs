// What the generated lines need.

use std::marker::PhantomData;

/// Keeps the compiler from coercing a value to another type.
struct Exactly<T>(T);

fn send(_: impl Send) {}
fn sync(_: impl Sync) {}
fn unpin(_: impl Unpin) {}

/// Declares functions that call `f` with arguments of exactly these types.
macro_rules! calls {
    ($($name:ident($($argument:ident)*))*) => {$(
        fn $name<$($argument,)* R>(Exactly(($($argument,)*)): Exactly<($($argument,)*)>, f: impl FnOnce($($argument),*) -> R) -> Exactly<R> {
            Exactly(f($($argument),*))
        }
    )*};
}
calls! {
    call0() call1(A) call2(A B) call3(A B C) call4(A B C D) call5(A B C D E) call6(A B C D E F) call7(A B C D E F G)
    call8(A B C D E F G H)
}
