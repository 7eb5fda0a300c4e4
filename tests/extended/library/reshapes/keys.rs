//! Each new shard gets a copy of its old shard's idempotency keys, and all copies must fit the memory for keys.

use futures_util::future::try_join_all;
use lovebird::{OnDisk, OnceKey};
use wallet::WALLETS;
use wallet::on_sqlite::Wallet;

use super::site::{Site, deposit, on_disk, wallets};

#[tokio::test(flavor = "multi_thread")]
async fn a_reshape_whose_keys_would_not_fit_is_refused_until_it_has_the_memory() {
    let program = |count, bytes| wallets(on_disk, count).key_memory(bytes);
    let keys = Vec::from_iter((0..1000).map(|serial| OnceKey::plain(format!("invoice-{serial}"))));
    let pay_all = async |site: &Site<_>| {
        let wallets = site.groups::<OnDisk<Wallet>>(WALLETS).await;
        let shard = wallets.group(wallets.number_of(b"ada"));
        try_join_all(keys.iter().map(|key| shard.propose_once(key, deposit("ada", 1)))).await.unwrap()
    };
    let site = Site::new(program(1, 100_000), 2).await;
    let first = pay_all(&site).await;

    let error = site.try_reshape(program(4, 100_000)).await.unwrap_err();
    assert!(error.to_string().contains("up to 2 times the memory for keys"), "{error}");
    assert_eq!(pay_all(&site).await, first);

    let site = site.reshape(program(4, 200_000)).await;
    assert_eq!(pay_all(&site).await, first);
    site.stop().await;
}
