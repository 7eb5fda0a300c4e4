// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(featured))]
mod featured {
use crate::*;
const _: () = { fn f() where lovebird_sqlite::Load: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f(a0: impl std::convert::Into<std::path::PathBuf>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_sqlite::Load> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Load>::new) } };
const _: () = { fn f<S, K, V>(a0: lovebird_sqlite::Load, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, lovebird_feeds::table::Change<K, V>>) -> Exactly<lovebird_feeds::Feed> where S: lovebird_core::service::Service, K: lovebird_feeds::table::TableKey + schemars::JsonSchema, V: lovebird_core::format::codec::Data + schemars::JsonSchema { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Load>::table::<S, K, V>) } };
const _: () = { fn f<S, K, V>(a0: lovebird_sqlite::Load, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, lovebird_feeds::table::Change<K, V>>) -> Exactly<lovebird_feeds::View> where S: lovebird_core::service::Service, K: lovebird_feeds::table::TableKey + schemars::JsonSchema, V: lovebird_core::format::codec::Data + schemars::JsonSchema { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Load>::view_of_table::<S, K, V>) } };
const _: () = { fn f<S, T>(a0: lovebird_sqlite::Load, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, T>) -> Exactly<lovebird_feeds::Feed> where S: lovebird_core::service::Service, T: lovebird_core::format::codec::Data + schemars::JsonSchema { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Load>::records::<S, T>) } };
const _: () = { fn f<S, T>(a0: lovebird_sqlite::Load, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, T>) -> Exactly<lovebird_feeds::View> where S: lovebird_core::service::Service, T: lovebird_core::format::codec::Data + schemars::JsonSchema { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Load>::view_of_records::<S, T>) } };
use lovebird_sqlite::Load as _;
}

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() where lovebird_sqlite::Connection: std::fmt::Debug + std::marker::Send + std::marker::Unpin {} };
const _: () = { fn f() where lovebird_sqlite::SqliteStore: lovebird_core::service::on_disk::Store<Transaction = lovebird_sqlite::Transaction, View = lovebird_sqlite::View> + lovebird_feeds::table::TableStore<Writer = lovebird_sqlite::Transaction, Reader = lovebird_sqlite::View> + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f() where lovebird_sqlite::Transaction: lovebird_feeds::jobs::ReadJobEntries + lovebird_feeds::jobs::WriteJobEntries + std::fmt::Debug + std::marker::Send + std::marker::Unpin + std::ops::Deref<Target = lovebird_sqlite::Connection> {} };
const _: () = { fn f() where lovebird_sqlite::Transaction: std::fmt::Debug + std::marker::Send + std::marker::Unpin + std::ops::Deref<Target = lovebird_sqlite::Connection> {} };
const _: () = { fn f() where lovebird_sqlite::View: lovebird_feeds::jobs::ReadJobEntries + std::fmt::Debug + std::marker::Send + std::marker::Unpin + std::ops::Deref<Target = lovebird_sqlite::Connection> {} };
const _: () = { fn f() where lovebird_sqlite::View: std::fmt::Debug + std::marker::Send + std::marker::Unpin + std::ops::Deref<Target = lovebird_sqlite::Connection> {} };
const _: () = { fn f(a0: &str) -> Exactly<impl std::iter::Iterator<Item = &str>> { call1(Exactly((a0, )), lovebird_sqlite::split_statements) } };
const _: () = { fn f(a0: &str) -> Exactly<impl std::iter::Iterator<Item = &str>> { call1(Exactly((a0, )), lovebird_sqlite::split_words) } };
const _: () = { fn f(a0: &str) { send(lovebird_sqlite::split_statements(a0, )) } };
const _: () = { fn f(a0: &str) { send(lovebird_sqlite::split_words(a0, )) } };
const _: () = { fn f(a0: &str) { sync(lovebird_sqlite::split_statements(a0, )) } };
const _: () = { fn f(a0: &str) { sync(lovebird_sqlite::split_words(a0, )) } };
const _: () = { fn f(a0: &str) { unpin(lovebird_sqlite::split_statements(a0, )) } };
const _: () = { fn f(a0: &str) { unpin(lovebird_sqlite::split_words(a0, )) } };
const _: () = { fn f<'a>() { fn g<'a>() where lovebird_sqlite::Statement<'a>: std::marker::Unpin, 'a: 'a {} g::<'a>() } };
const _: () = { fn f<'any>() { fn g<'any>() where lovebird_sqlite::Statement<'any>: std::fmt::Debug, 'any: 'any {} g::<'any>() } };
const _: () = { fn f<'this, 'a, E>(a0: &'this mut lovebird_sqlite::Statement<'a>, a1: impl rusqlite::Params, a2: impl std::ops::FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<(), E>) -> Exactly<rusqlite::Result<usize, E>> where E: std::convert::From<rusqlite::Error> { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Statement<'a>>::for_each::<E>) } };
const _: () = { fn f<'this, 'a, T, P, F>(a0: &'this mut lovebird_sqlite::Statement<'a>, a1: P, a2: F) -> Exactly<rusqlite::Result<T>> where P: rusqlite::Params, F: std::ops::FnOnce(&rusqlite::Row<'_>) -> rusqlite::Result<T> { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Statement<'a>>::query_row::<T, P, F>) } };
const _: () = { fn f<'this, 'a, T, P, F>(a0: &'this mut lovebird_sqlite::Statement<'a>, a1: P, a2: F) -> Exactly<rusqlite::Result<impl std::iter::Iterator<Item = rusqlite::Result<T>> + use<T, P, F>>> where P: rusqlite::Params, F: std::ops::FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<T> { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Statement<'a>>::query_map::<T, P, F>) } };
const _: () = { fn f<'this, 'a, T, P, F>(a0: &'this mut lovebird_sqlite::Statement<'a>, a1: P, a2: F) where P: rusqlite::Params, F: std::ops::FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<T>, T: Send + Sync, P: Send + Sync, F: Send + Sync { send(<lovebird_sqlite::Statement<'a>>::query_map::<T, P, F>(a0, a1, a2, )) } };
const _: () = { fn f<'this, 'a, T, P, F>(a0: &'this mut lovebird_sqlite::Statement<'a>, a1: P, a2: F) where P: rusqlite::Params, F: std::ops::FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<T>, T: Send + Sync, P: Send + Sync, F: Send + Sync { sync(<lovebird_sqlite::Statement<'a>>::query_map::<T, P, F>(a0, a1, a2, )) } };
const _: () = { fn f<'this, 'a>(a0: &'this lovebird_sqlite::Statement<'a>) -> Exactly<bool> { call1(Exactly((a0, )), <lovebird_sqlite::Statement<'a>>::readonly) } };
const _: () = { fn f<'this, 'a>(a0: &'this lovebird_sqlite::Statement<'a>) -> Exactly<impl std::iter::Iterator<Item = rusqlite::Column<'this>>> { call1(Exactly((a0, )), <lovebird_sqlite::Statement<'a>>::columns) } };
const _: () = { fn f<'this, 'a>(a0: &'this lovebird_sqlite::Statement<'a>) -> Exactly<impl std::iter::Iterator<Item = std::option::Option<&'this str>>> { call1(Exactly((a0, )), <lovebird_sqlite::Statement<'a>>::parameter_names) } };
const _: () = { fn f<'this, 'a>(a0: &'this lovebird_sqlite::Statement<'a>) { unpin(<lovebird_sqlite::Statement<'a>>::columns(a0, )) } };
const _: () = { fn f<'this, 'a>(a0: &'this lovebird_sqlite::Statement<'a>) { unpin(<lovebird_sqlite::Statement<'a>>::parameter_names(a0, )) } };
const _: () = { fn f<'this, 'a>(a0: &'this mut lovebird_sqlite::Statement<'a>, a1: impl rusqlite::Params) -> Exactly<rusqlite::Result<usize>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Statement<'a>>::execute) } };
const _: () = { fn f<'this, T, E>(a0: &'this lovebird_sqlite::Transaction, a1: impl std::ops::FnOnce() -> std::result::Result<T, E>) -> Exactly<std::result::Result<T, E>> where E: std::convert::From<rusqlite::Error> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Transaction>::atomically::<T, E>) } };
const _: () = { fn f<'this, T, E>(a0: &'this lovebird_sqlite::Transaction, a1: impl std::ops::FnOnce() -> std::result::Result<T, E>) -> Exactly<std::result::Result<T, E>> where E: std::convert::From<rusqlite::Error> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Transaction>::changing_schema::<T, E>) } };
const _: () = { fn f<'this, T, E>(a0: &'this lovebird_sqlite::Transaction, a1: impl std::ops::FnOnce() -> std::result::Result<T, E>) -> Exactly<std::result::Result<T, E>> where E: std::convert::From<rusqlite::Error> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Transaction>::without_foreign_keys::<T, E>) } };
const _: () = { fn f<'this, T, P, F>(a0: &'this lovebird_sqlite::Connection, a1: &str, a2: P, a3: F) -> Exactly<rusqlite::Result<T>> where P: rusqlite::Params, F: std::ops::FnOnce(&rusqlite::Row<'_>) -> rusqlite::Result<T> { call4(Exactly((a0, a1, a2, a3, )), <lovebird_sqlite::Connection>::query_row::<T, P, F>) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection) -> Exactly<i64> { call1(Exactly((a0, )), <lovebird_sqlite::Connection>::last_insert_rowid) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection) -> Exactly<u64> { call1(Exactly((a0, )), <lovebird_sqlite::Connection>::changes) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection, a1: &str) -> Exactly<rusqlite::Result<()>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Connection>::execute_batch) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection, a1: &str) -> Exactly<rusqlite::Result<lovebird_sqlite::Statement<'this>>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Connection>::prepare) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection, a1: &str) -> Exactly<rusqlite::Result<lovebird_sqlite::Statement<'this>>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Connection>::prepare_cached) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection, a1: &str, a2: impl rusqlite::Params) -> Exactly<rusqlite::Result<usize>> { call3(Exactly((a0, a1, a2, )), <lovebird_sqlite::Connection>::execute) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Connection, a1: u64) -> Exactly<()> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Connection>::limit_steps) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Transaction) -> Exactly<()> { call1(Exactly((a0, )), <lovebird_sqlite::Transaction>::roll_back) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Transaction) -> Exactly<bool> { call1(Exactly((a0, )), <lovebird_sqlite::Transaction>::is_rolled_back) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Transaction) -> Exactly<rusqlite::Result<()>> { call1(Exactly((a0, )), <lovebird_sqlite::Transaction>::defer_foreign_keys) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sqlite::Transaction, a1: &str, a2: &str, a3: &lovebird_core::service::reshaping::OwnedKeys) -> Exactly<lovebird_core::service::on_disk::Result<()>> { call4(Exactly((a0, a1, a2, a3, )), <lovebird_sqlite::Transaction>::retain_rows) } };
const _: () = { fn f<T, R>(a0: impl std::convert::Into<std::path::PathBuf>, a1: impl std::ops::Fn(&rusqlite::Transaction<'_>, lovebird_feeds::ItemId, T) -> rusqlite::Result<R> + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_sqlite::Sqlite<T>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Sqlite<T>>::new::<R>) } };
const _: () = { fn f<T>() where T: std::marker::Send + 'static { fn g<T>() where T: std::marker::Send + 'static, lovebird_sqlite::Sqlite<T>: lovebird_feeds::Sink<T> {} g::<T>() } };
const _: () = { fn f<T>() { fn g<T>() where lovebird_sqlite::Sqlite<T>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<T>() } };
const _: () = { fn f<T>(a0: lovebird_sqlite::Sqlite<T>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_sqlite::Sqlite<T>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Sqlite<T>>::on_beginning) } };
const _: () = { fn f<T>(a0: lovebird_sqlite::Sqlite<T>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_sqlite::Sqlite<T>> { call2(Exactly((a0, a1, )), <lovebird_sqlite::Sqlite<T>>::schema) } };
use lovebird_sqlite::Connection as _;
use lovebird_sqlite::Sqlite as _;
use lovebird_sqlite::SqliteStore as _;
use lovebird_sqlite::Statement as _;
use lovebird_sqlite::Transaction as _;
use lovebird_sqlite::View as _;
use lovebird_sqlite::rusqlite as _;
use lovebird_sqlite::split_statements as _;
use lovebird_sqlite::split_words as _;
}
