// Written by `scripts/generate.py ed78cb42`. Do not edit.

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() where lovebird_postgres::Writes: std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f(it: PhantomData<lovebird_postgres::Params>) -> PhantomData<std::vec::Vec<std::boxed::Box<dyn postgres_types::ToSql + std::marker::Send + std::marker::Sync>>> { it } };
const _: () = { fn f<'this>(a0: &'this mut lovebird_postgres::Writes, a1: &'static str, a2: lovebird_postgres::Params) -> Exactly<()> { call3(Exactly((a0, a1, a2, )), <lovebird_postgres::Writes>::execute) } };
const _: () = { fn f<T, F>(a0: impl std::ops::Fn() -> F + std::marker::Send + std::marker::Sync + 'static, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, lovebird_feeds::ItemId, T) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> where F: std::future::Future<Output = std::result::Result<tokio_postgres::Client, lovebird_feeds::SinkError>> + std::marker::Send + 'static { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::with_connections::<F>) } };
const _: () = { fn f<T>() where T: std::marker::Send + 'static { fn g<T>() where T: std::marker::Send + 'static, lovebird_postgres::Postgres<T>: lovebird_feeds::Sink<T> {} g::<T>() } };
const _: () = { fn f<T>() { fn g<T>() where lovebird_postgres::Postgres<T>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<T>() } };
const _: () = { fn f<T>(a0: impl std::convert::Into<std::string::String>, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, lovebird_feeds::ItemId, T) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::new) } };
const _: () = { fn f<T>(a0: lovebird_postgres::Postgres<T>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::schema) } };
const _: () = { fn f<T>(a0: lovebird_postgres::Postgres<T>, a1: impl std::ops::Fn(&mut lovebird_postgres::Writes, u32) + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_postgres::Postgres<T>> { call2(Exactly((a0, a1, )), <lovebird_postgres::Postgres<T>>::on_beginning) } };
use lovebird_postgres::Params as _;
use lovebird_postgres::Postgres as _;
use lovebird_postgres::Writes as _;
use lovebird_postgres::params as _;
use lovebird_postgres::tokio_postgres as _;
}
