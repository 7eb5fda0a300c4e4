//! The test starts and stops one node many times. Meanwhile, handles and busy threads of the node's earlier runs still exist.

use super::single_node::{GatedSum, NodeSetup, add, block_with_command};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_hundred_restarts_lose_nothing_while_earlier_runs_are_still_busy() {
    let setup = NodeSetup::new();
    let (mut old, mut busy) = (Vec::new(), None);
    for run in 1..=100 {
        let interrupts_snapshot = run % 10 == 6;
        let machine =
            if interrupts_snapshot { GatedSum::with_blocked_snapshots() } else { GatedSum::default() };
        let node = setup.start_in_memory(machine.clone(), if interrupts_snapshot { 1 } else { 50 }).await;
        assert_eq!(add(&node, 2).await, 2 * run, "in run {run}");
        if interrupts_snapshot {
            machine.snapshots.until_blocking().await;
        }
        if run == 3 {
            block_with_command(&node, &machine).await;
            busy = Some(machine.work.clone());
        }
        let client = node.client();
        node.shutdown().await;
        old.push((machine, node, client));
        // The test unblocks each blocked snapshot two runs later, and the blocked command of run 3 in run 50.
        old.iter().rev().skip(2).for_each(|(machine, ..)| machine.snapshots.set_closed(false));
        if run == 50 {
            busy.take().unwrap().set_closed(false);
        }
        // Drops some old handles now, and keeps the others until the end.
        if run % 3 == 0 {
            old.remove(0);
        }
    }
}
