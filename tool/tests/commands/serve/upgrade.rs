use super::*;
use crate::support::{at, run};

#[test]
#[ignore = "slow"]
fn a_command_gains_a_field_in_a_rolling_upgrade() {
    let mut cluster = stopped(3);
    cluster.nodes.iter_mut().for_each(|node| node.flags.push("--snapshot-records=2".to_owned()));
    start(&mut cluster);
    let noted = |number| create(number).to_string().replacen('{', r#"{"note":"new","#, 1);
    for id in 1..=3 {
        for (number, node) in (id * 100..id * 100 + 12).zip((1..=3).cycle()) {
            assert_eq!(post(&cluster, node, "/commands", "", &create(number).to_string()).0, 200);
            // An old leader would overlook the field, and a new replica would store it.
            if id > 1 {
                let (status, body) = post(&cluster, 1, "/commands", "", &noted(number));
                assert!(status == 400 && body.to_string().contains("needs version 2"), "{body}");
            }
        }
        let node = cluster.node(id.into());
        assert!(node.terminate().success());
        node.flags.push("--new-build".to_owned());
        node.start();
        cluster.node(id.into()).wait_for_readiness(200);
    }
    until("version 2 is in force", || (post(&cluster, 1, "/commands", "", &noted(1)).0 == 200).then_some(()));
    for (number, note) in [(100, ""), (205, ""), (311, ""), (1, "new")] {
        assert!(
            (1..=3).all(|id| post(&cluster, id, "/queries", "", &query(number)).1["answer"]["note"] == note)
        );
    }
    run(&format!("audit {}", at(&cluster, &[1, 2, 3]))).done();
}
