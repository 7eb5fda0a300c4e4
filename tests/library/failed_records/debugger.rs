//! The debugger reads a data directory with skipped records, and runs one of them again.

use lovebird::FailedRecords;
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, LONG};

use lovebird_tests::services::fragile::{POISON, Weak, assert_skipped};

#[tokio::test]
async fn a_skipped_command_fails_again_in_the_debugger_until_the_build_is_corrected() {
    let cluster =
        Cluster::new(1, |node| Weak::new(&[1]).service(node)).with_failed_records(FailedRecords::skip());
    let mut cluster =
        cluster.on_machine(tempfile::tempdir().unwrap(), free_address, |_, builder| builder).started().await;
    let client = cluster.node(1).client().with_timeout(LONG);
    client.propose(1).await.unwrap();
    assert_skipped(&client.propose(POISON).await.unwrap_err());
    client.propose(2).await.unwrap();
    cluster.shut_down(1).await;

    let data = cluster.data_dir(1).display().to_string();
    let exit_code = |weak: &'static [u64], command: &str, argument: &str| {
        lovebird::history::run(
            move || Weak::new(weak).service(1),
            [command, argument, "--data", &data].map(String::from),
        )
    };
    let record = format!("{data}/skips/group-0-record-2");
    assert_eq!(exit_code(&[1], "at", "3"), 0, "a replay leaves the record out");
    assert_eq!(exit_code(&[1], "retry", &record), 1);
    assert_eq!(exit_code(&[], "retry", &record), 0);
    assert_eq!(exit_code(&[], "retry", &format!("{data}/identity")), 1);
}
