// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() where lovebird_redb::RedbStore: lovebird_core::service::on_disk::Store<Transaction = lovebird_redb::Transaction, View = lovebird_redb::View> + lovebird_feeds::table::TableStore<Writer = lovebird_redb::Transaction, Reader = lovebird_redb::View> + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f() where lovebird_redb::Transaction: lovebird_feeds::jobs::ReadJobEntries + lovebird_feeds::jobs::WriteJobEntries + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f() where lovebird_redb::Transaction: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f() where lovebird_redb::View: lovebird_feeds::jobs::ReadJobEntries + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f() where lovebird_redb::View: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f<'this, K, V>(a0: &'this lovebird_redb::Transaction, a1: redb::MultimapTableDefinition<'_, K, V>) -> Exactly<std::result::Result<redb::MultimapTable<'this, K, V>, redb::TableError>> where K: redb::Key + 'static, V: redb::Key + 'static { call2(Exactly((a0, a1, )), <lovebird_redb::Transaction>::open_multimap_table::<K, V>) } };
const _: () = { fn f<'this, K, V>(a0: &'this lovebird_redb::Transaction, a1: redb::TableDefinition<'_, K, V>) -> Exactly<std::result::Result<redb::Table<'this, K, V>, redb::TableError>> where K: redb::Key + 'static, V: redb::Value + 'static { call2(Exactly((a0, a1, )), <lovebird_redb::Transaction>::open_table::<K, V>) } };
const _: () = { fn f<'this, K, V>(a0: &'this lovebird_redb::View, a1: redb::MultimapTableDefinition<'_, K, V>) -> Exactly<std::result::Result<redb::ReadOnlyMultimapTable<K, V>, redb::TableError>> where K: redb::Key + 'static, V: redb::Key + 'static { call2(Exactly((a0, a1, )), <lovebird_redb::View>::open_multimap_table::<K, V>) } };
const _: () = { fn f<'this, K, V>(a0: &'this lovebird_redb::View, a1: redb::TableDefinition<'_, K, V>) -> Exactly<std::result::Result<redb::ReadOnlyTable<K, V>, redb::TableError>> where K: redb::Key + 'static, V: redb::Value + 'static { call2(Exactly((a0, a1, )), <lovebird_redb::View>::open_table::<K, V>) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) -> Exactly<std::result::Result<(), redb::StorageError>> { call1(Exactly((a0, )), <lovebird_redb::Transaction>::check_limits) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) -> Exactly<std::result::Result<impl std::iter::Iterator<Item = redb::UntypedMultimapTableHandle>, redb::StorageError>> { call1(Exactly((a0, )), <lovebird_redb::Transaction>::list_multimap_tables) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) -> Exactly<std::result::Result<impl std::iter::Iterator<Item = redb::UntypedTableHandle>, redb::StorageError>> { call1(Exactly((a0, )), <lovebird_redb::Transaction>::list_tables) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) { send(<lovebird_redb::Transaction>::list_multimap_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) { send(<lovebird_redb::Transaction>::list_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) { sync(<lovebird_redb::Transaction>::list_multimap_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) { sync(<lovebird_redb::Transaction>::list_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) { unpin(<lovebird_redb::Transaction>::list_multimap_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction) { unpin(<lovebird_redb::Transaction>::list_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction, a1: impl redb::MultimapTableHandle) -> Exactly<std::result::Result<bool, redb::TableError>> { call2(Exactly((a0, a1, )), <lovebird_redb::Transaction>::delete_multimap_table) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction, a1: impl redb::MultimapTableHandle, a2: impl redb::MultimapTableHandle) -> Exactly<std::result::Result<(), redb::TableError>> { call3(Exactly((a0, a1, a2, )), <lovebird_redb::Transaction>::rename_multimap_table) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction, a1: impl redb::TableHandle) -> Exactly<std::result::Result<bool, redb::TableError>> { call2(Exactly((a0, a1, )), <lovebird_redb::Transaction>::delete_table) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::Transaction, a1: impl redb::TableHandle, a2: impl redb::TableHandle) -> Exactly<std::result::Result<(), redb::TableError>> { call3(Exactly((a0, a1, a2, )), <lovebird_redb::Transaction>::rename_table) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) -> Exactly<std::result::Result<(), redb::StorageError>> { call1(Exactly((a0, )), <lovebird_redb::View>::check_limits) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) -> Exactly<std::result::Result<impl std::iter::Iterator<Item = redb::UntypedMultimapTableHandle>, redb::StorageError>> { call1(Exactly((a0, )), <lovebird_redb::View>::list_multimap_tables) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) -> Exactly<std::result::Result<impl std::iter::Iterator<Item = redb::UntypedTableHandle>, redb::StorageError>> { call1(Exactly((a0, )), <lovebird_redb::View>::list_tables) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) { send(<lovebird_redb::View>::list_multimap_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) { send(<lovebird_redb::View>::list_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) { sync(<lovebird_redb::View>::list_multimap_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) { sync(<lovebird_redb::View>::list_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) { unpin(<lovebird_redb::View>::list_multimap_tables(a0, )) } };
const _: () = { fn f<'this>(a0: &'this lovebird_redb::View) { unpin(<lovebird_redb::View>::list_tables(a0, )) } };
use lovebird_redb::RedbStore as _;
use lovebird_redb::Transaction as _;
use lovebird_redb::View as _;
use lovebird_redb::redb as _;
}
