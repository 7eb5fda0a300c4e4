//! Implements the asynchronous methods of [`Endpoint`](crate::ports::transport::Endpoint) for the node's types.
//!
//! `#[async_trait]` would do this, too. But it puts each body under lifetime bounds, and under such bounds the
//! compiler cannot reuse its proof that the whole node is `Send` and `Sync`. That doubles the time for
//! type-checking this crate.

/// Within `impl Endpoint`, passes each method of the table of calls to the inherent `async fn` of the same name.
/// The module must call the implementing type `This`, and that type must have all these methods: the call of a missing
/// one would find the trait's method again, and never end.
macro_rules! delegate_calls {
    (
        methods { $(
            $method:ident($($argument:ident: $type:ty),*) $([$requests:ident: $item:ty])? -> $shape:ident<$reply:ty>,
            $path:literal, $action:ident, $repeatable:ident, $kind:literal $({ $($names:tt)* })?;
        )* }
        named $named:tt
    ) => {$(
        fn $method<'this, 'call>(
            &'this self,
            $($argument: $type,)*
            $($requests: BoxStream<'static, $item>)?
        ) -> BoxFuture<'call, TransportResult<$shape<$reply>>>
        where
            'this: 'call,
            Self: 'call,
        {
            fn boxed<'this>(
                this: &'this This,
                $($argument: $type,)*
                $($requests: BoxStream<'static, $item>)?
            ) -> BoxFuture<'this, TransportResult<$shape<$reply>>> {
                Box::pin(this.$method($($argument,)* $($requests)?))
            }
            boxed(self, $($argument,)* $($requests)?)
        }
    )*};
}

pub(super) use delegate_calls;

/// The table of calls writes a single reply in this way.
pub(super) type Reply<T> = T;
