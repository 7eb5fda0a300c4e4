//! A version is deleted during a hold, or as the last one.

use std::time::Duration;

use lovebird::jobs::{JobClient, JobOperator, Stage};
use lovebird::operations::{Change, Standing};
use lovebird::topics::Retention;
use lovebird::{NodeBuilder, operate};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{LONG, until};
use tokio::time::{sleep, timeout};

use lovebird_tests::services::counts::*;

#[tokio::test(start_paused = true)]
async fn a_deletion_during_a_hold_says_what_it_has_done_and_can_be_finished() {
    let outside = Outside::default();
    // Version 4 has links, but no deletions.
    let older = |mut cluster: lovebird::testing::Cluster<_>| {
        cluster.config.library_version = 4;
        cluster.with_job(outside.version(1, 1)).with_job(outside.version(2, 1))
    };
    let mut site = Site::start_with(1, older).await;
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    site.process(0, &[1]).await;
    let groups = site.cluster.stored_groups(1).len();

    let directory = operator.for_group(1);
    directory.change(Change::Hold { version: 1 }, None, |_| ()).await.unwrap();
    site.cluster.config.library_version = lovebird_core::format::versions::LIBRARY_VERSION;
    site.cluster.shut_down(1).await;
    site.cluster.restart(1).await;
    let text = jobs.delete("counts", 2).await.unwrap_err().to_string();
    assert!(text.contains("has ended for good") && text.contains("no hold is set"), "{text}");
    assert_eq!(jobs.status().await.unwrap()[1].stage, Stage::Deleted);

    directory.change(Change::Release, None, |_| ()).await.unwrap();
    jobs.delete("counts", 2).await.unwrap();
    until("its group is gone", || (site.cluster.stored_groups(1).len() == groups - 1).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_program_that_has_dropped_its_last_job_adds_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| ports::free_address());
    let builder = |id: u64| {
        let builder = NodeBuilder::only_groups().cluster("test").id(id).listen(&addresses[id as usize - 1]);
        let builder = if id == 1 { builder.member(1, &addresses[0]) } else { builder.join([&addresses[0]]) };
        builder
            .data_dir(folder.path().join(id.to_string()))
            .topic::<Click>("clicks", 1, Retention::forever())
            .groups("owners", 1, |_| Owners::default())
    };
    let operator = operate([addresses[0].clone()]).with_timeout(LONG);
    let add = async |node: u64| {
        let address = addresses[node as usize - 1].clone();
        operator.change(Change::Add { node, address, standing: Standing::Voter }, None, |_| ()).await
    };

    let first = builder(1).job(without_output(1, 1)).start().await.unwrap();
    let counts = JobClient::<Counts>::new(first.lazy_groups("counts"));
    let is_live = async {
        while counts.query("home".into()).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, is_live).await.unwrap();
    JobOperator::new(&operator).delete_by_force("counts", 1).await.unwrap();
    first.shutdown().await;
    let first = builder(1).start().await.unwrap();

    let second = builder(2).start().await.unwrap();
    add(2).await.unwrap();

    // This node restarts before it is added.
    builder(3).start().await.unwrap().shutdown().await;
    let third = builder(3).start().await.unwrap();
    add(3).await.unwrap();
    tokio::join!(first.abort(), second.abort(), third.abort());
}
