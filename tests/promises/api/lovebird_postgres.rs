// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(featured))]
mod featured {
use crate::*;
const _: () = { fn f() where lovebird_postgres::Load: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f(a0: impl std::convert::Into<std::string::String>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Load> { call2(Exactly((a0, a1, )), <lovebird_postgres::Load>::new) } };
const _: () = { fn f(a0: lovebird_postgres::Load, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Load> { call2(Exactly((a0, a1, )), <lovebird_postgres::Load>::in_schema) } };
const _: () = { fn f<F>(a0: impl std::ops::Fn() -> F + std::marker::Send + std::marker::Sync + 'static, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Load> where F: std::future::Future<Output = std::result::Result<tokio_postgres::Client, lovebird_feeds::SinkError>> + std::marker::Send + 'static { call2(Exactly((a0, a1, )), <lovebird_postgres::Load>::with_connections::<F>) } };
const _: () = { fn f<S, K, V>(a0: lovebird_postgres::Load, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, lovebird_feeds::table::Change<K, V>>) -> Exactly<lovebird_feeds::Feed> where S: lovebird_core::service::Service, K: lovebird_feeds::table::TableKey + schemars::JsonSchema, V: lovebird_core::format::codec::Data + schemars::JsonSchema { call3(Exactly((a0, a1, a2, )), <lovebird_postgres::Load>::table::<S, K, V>) } };
const _: () = { fn f<S, T>(a0: lovebird_postgres::Load, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, T>) -> Exactly<lovebird_feeds::Feed> where S: lovebird_core::service::Service, T: lovebird_core::format::codec::Data + schemars::JsonSchema { call3(Exactly((a0, a1, a2, )), <lovebird_postgres::Load>::records::<S, T>) } };
use lovebird_postgres::Load as _;
}

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() where lovebird_postgres::TablePosition: serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f() where lovebird_postgres::Writes: std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f(it: PhantomData<lovebird_postgres::Params>) -> PhantomData<std::vec::Vec<std::boxed::Box<dyn postgres_types::ToSql + std::marker::Send + std::marker::Sync>>> { it } };
const _: () = { fn f<'de>() { fn g<'de>() where lovebird_postgres::TablePosition: serde::de::Deserialize<'de>, 'de: 'de {} g::<'de>() } };
const _: () = { fn f<'this>(a0: &'this mut lovebird_postgres::Writes, a1: &'static str, a2: lovebird_postgres::Params) -> Exactly<()> { call3(Exactly((a0, a1, a2, )), <lovebird_postgres::Writes>::execute) } };
const _: () = { fn f<R, T>(a0: lovebird_postgres::Mirror<R>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_feeds::sources::SourceFeed> where R: lovebird_core::format::codec::Data, T: lovebird_feeds::table::AnyTable<Value = R> { call2(Exactly((a0, a1, )), <lovebird_postgres::Mirror<R>>::into_table::<T>) } };
const _: () = { fn f<R>() where R: serde::de::DeserializeOwned + std::marker::Send + 'static { fn g<R>() where R: serde::de::DeserializeOwned + std::marker::Send + 'static, lovebird_postgres::TableRows<R>: lovebird_feeds::sources::Connector<Item = lovebird_feeds::sources::RowChange<R>, Position = lovebird_postgres::TablePosition> {} g::<R>() } };
const _: () = { fn f<R>() { fn g<R>() where lovebird_postgres::Mirror<R>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} g::<R>() } };
const _: () = { fn f<R>() { fn g<R>() where lovebird_postgres::TableRows<R>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<R>() } };
const _: () = { fn f<R>(a0: impl std::convert::Into<std::string::String>, a1: impl std::convert::Into<std::string::String>, a2: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_feeds::sources::Incoming<lovebird_postgres::TableRows<R>>> where R: serde::de::DeserializeOwned + std::marker::Send + 'static { call3(Exactly((a0, a1, a2, )), lovebird_postgres::rows::<R>) } };
const _: () = { fn f<R>(a0: impl std::convert::Into<std::string::String>, a1: impl std::convert::Into<std::string::String>, a2: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Mirror<R>> where R: lovebird_core::format::codec::Data { call3(Exactly((a0, a1, a2, )), lovebird_postgres::mirror::<R>) } };
const _: () = { fn f<T, F>(a0: impl std::ops::Fn() -> F + std::marker::Send + std::marker::Sync + 'static, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, lovebird_feeds::ItemId, T) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> where F: std::future::Future<Output = std::result::Result<tokio_postgres::Client, lovebird_feeds::SinkError>> + std::marker::Send + 'static { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::with_connections::<F>) } };
const _: () = { fn f<T>() where T: std::marker::Send + 'static { fn g<T>() where T: std::marker::Send + 'static, lovebird_postgres::Postgres<T>: lovebird_feeds::Sink<T> {} g::<T>() } };
const _: () = { fn f<T>() { fn g<T>() where lovebird_postgres::Postgres<T>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<T>() } };
const _: () = { fn f<T>(a0: impl std::convert::Into<std::string::String>, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, lovebird_feeds::ItemId, T) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::new) } };
const _: () = { fn f<T>(a0: lovebird_postgres::Postgres<T>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::schema) } };
const _: () = { fn f<T>(a0: lovebird_postgres::Postgres<T>, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, u32) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::on_beginning) } };
use lovebird_postgres::Mirror as _;
use lovebird_postgres::Params as _;
use lovebird_postgres::Postgres as _;
use lovebird_postgres::TablePosition as _;
use lovebird_postgres::TableRows as _;
use lovebird_postgres::Writes as _;
use lovebird_postgres::mirror as _;
use lovebird_postgres::params as _;
use lovebird_postgres::rows as _;
use lovebird_postgres::tokio_postgres as _;
}
