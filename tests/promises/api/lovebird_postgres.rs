// Written by `scripts/generate.py c6d1059e`. Do not edit.

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() where lovebird_postgres::TablePosition: serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f() where lovebird_postgres::Writes: std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f(it: PhantomData<lovebird_postgres::Params>) -> PhantomData<std::vec::Vec<std::boxed::Box<dyn postgres_types::ToSql + std::marker::Send + std::marker::Sync>>> { it } };
const _: () = { fn f<'de>() { fn g<'de>() where lovebird_postgres::TablePosition: serde::de::Deserialize<'de>, 'de: 'de {} g::<'de>() } };
const _: () = { fn f<'this>(a0: &'this mut lovebird_postgres::Writes, a1: &'static str, a2: lovebird_postgres::Params) -> Exactly<()> { call3(Exactly((a0, a1, a2, )), <lovebird_postgres::Writes>::execute) } };
const _: () = { fn f<R>() where R: serde::de::DeserializeOwned + std::marker::Send + 'static { fn g<R>() where R: serde::de::DeserializeOwned + std::marker::Send + 'static, lovebird_postgres::TableRows<R>: lovebird_feeds::sources::Connector<Item = lovebird_feeds::sources::RowChange<R>, Position = lovebird_postgres::TablePosition> {} g::<R>() } };
const _: () = { fn f<R>() { fn g<R>() where lovebird_postgres::TableRows<R>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<R>() } };
const _: () = { fn f<R>(a0: impl std::convert::Into<std::string::String>, a1: impl std::convert::Into<std::string::String>, a2: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_feeds::sources::Incoming<lovebird_postgres::TableRows<R>>> where R: serde::de::DeserializeOwned + std::marker::Send + 'static { call3(Exactly((a0, a1, a2, )), lovebird_postgres::rows::<R>) } };
const _: () = { fn f<T, F>(a0: impl std::ops::Fn() -> F + std::marker::Send + std::marker::Sync + 'static, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, lovebird_feeds::ItemId, T) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> where F: std::future::Future<Output = std::result::Result<tokio_postgres::Client, lovebird_feeds::SinkError>> + std::marker::Send + 'static { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::with_connections::<F>) } };
const _: () = { fn f<T>() where T: std::marker::Send + 'static { fn g<T>() where T: std::marker::Send + 'static, lovebird_postgres::Postgres<T>: lovebird_feeds::Sink<T> {} g::<T>() } };
const _: () = { fn f<T>() { fn g<T>() where lovebird_postgres::Postgres<T>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<T>() } };
const _: () = { fn f<T>(a0: impl std::convert::Into<std::string::String>, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, lovebird_feeds::ItemId, T) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::new) } };
const _: () = { fn f<T>(a0: lovebird_postgres::Postgres<T>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::schema) } };
const _: () = { fn f<T>(a0: lovebird_postgres::Postgres<T>, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, u32) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::on_beginning) } };
use lovebird_postgres::Params as _;
use lovebird_postgres::Postgres as _;
use lovebird_postgres::TablePosition as _;
use lovebird_postgres::TableRows as _;
use lovebird_postgres::Writes as _;
use lovebird_postgres::params as _;
use lovebird_postgres::rows as _;
use lovebird_postgres::tokio_postgres as _;
}
