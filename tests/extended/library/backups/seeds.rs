//! After a fork, new records get other random numbers than the lost ones, and kept records keep theirs.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird_core::format::identity::ClusterId;
use lovebird_storage::RealDisk;
use lovebird_storage::rescue::rescue;

use super::site::*;
use crate::promises::data::unpack;

#[tokio::test]
async fn no_fork_on_the_same_node_repeats_a_random_number() {
    let site = Site::new(MANY).await;
    let mut kept = vec![site.roll().await];
    let mut backup = temporary();
    let mut files = site.back_up(backup.path()).await;
    let mut drawn = BTreeSet::from([site.roll().await]);
    site.stop().await;

    // Each backup is restored twice. The second one has records from before and after a fork.
    for round in 0..4 {
        let site = Site::import(MANY, 1, &files).await;
        assert_eq!(site.numbers().await, kept);
        let number = site.roll().await;
        assert!(drawn.insert(number), "restore {round} draws a number again");
        if round == 1 {
            kept.push(number);
            backup = temporary();
            files = site.back_up(backup.path()).await;
        }
        let learner = site.add(2).await;
        assert_eq!(learner.store().await, site.store().await);
        learner.stop().await;
        site.stop().await;
    }
    drop(backup);
}

#[tokio::test]
async fn neither_does_a_rescue() {
    let site = Site::new(MANY).await;
    let kept = [site.roll().await];
    let survivor = temporary();
    let site = site.restart_after(MANY, |data| unpack(data, survivor.path())).await;
    let mut drawn = BTreeSet::from([site.roll().await]);
    site.stop().await;

    for cluster in [7, 8] {
        let machine = MANY.machine(1);
        unpack(survivor.path(), &machine.data());
        rescue(Arc::new(RealDisk), &machine.data(), ClusterId(cluster)).unwrap();
        let site = Site::open(MANY, machine).await;
        assert_eq!(site.numbers().await, kept);
        assert!(drawn.insert(site.roll().await));
        site.stop().await;
    }
}
