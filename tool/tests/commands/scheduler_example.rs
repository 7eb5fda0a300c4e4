//! Three processes of the example `scheduler`, whose own gRPC server also carries the cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};

use lovebird_tests::harness::process::{Process, Signal};
use lovebird_tests::harness::{WAIT_TIMEOUT, ports, program, until};
use scheduler::pb::scheduler_client::SchedulerClient;
use scheduler::pb::{ListRequest, Resource, WatchRequest};
use tonic::transport::{Certificate, Channel, ClientTlsConfig};

fn tool(folder: &Path, arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_lovebird"))
        .current_dir(folder)
        .args(arguments.split(' '))
        .output()
        .unwrap()
}

/// A caller without a certificate.
fn caller(folder: &Path, address: &str) -> SchedulerClient<Channel> {
    let ca = Certificate::from_pem(std::fs::read(folder.join("certs/ca.pem")).unwrap());
    let tls = ClientTlsConfig::new().ca_certificate(ca).domain_name("localhost");
    SchedulerClient::new(
        Channel::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap().connect_lazy(),
    )
}

#[test]
#[ignore = "slow"]
fn a_watch_sees_each_task_submitted_and_placed_once_while_each_node_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let issued = tool(
        folder,
        "certificates --cluster scheduler --nodes 1,2,3 --operators admin --hosts localhost --out certs",
    );
    assert!(issued.status.success(), "{issued:?}");
    let addresses = [(); 3].map(|()| ports::free_address());
    let start = |node: usize| {
        let mut command = Command::new(program::scheduler());
        command.current_dir(folder).arg((node + 1).to_string()).args(&addresses);
        Process::logged(&mut command, &folder.join(format!("{node}.log")))
    };
    let mut nodes = [0, 1, 2].map(start);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let mut callers = addresses.each_ref().map(|address| caller(folder, address));
    let list = |caller: &mut SchedulerClient<Channel>| {
        until("a node lists", || runtime.block_on(caller.list(ListRequest {})).ok()).into_inner()
    };

    let mut position = callers.iter_mut().map(list).collect::<Vec<_>>().remove(0).position;
    let machine = Resource { name: "large".to_owned(), cores: 100 };
    until("the machine is added", || runtime.block_on(callers[0].add_machine(machine.clone())).ok());
    let mut changes = BTreeMap::<String, Vec<Option<String>>>::new();
    for victim in 0..3 {
        let survivor = &mut callers[(victim + 1) % 3];
        for number in 0..10 {
            if number == 5 {
                nodes[victim].kill();
            }
            let task = Resource { name: format!("{victim}-{number}"), cores: 1 };
            until("the task is submitted", || runtime.block_on(survivor.submit(task.clone())).ok());
        }
        let request = WatchRequest { position: position.clone() };
        let mut watch = runtime.block_on(survivor.watch(request)).unwrap().into_inner();
        while changes.values().flatten().count() < 20 * (victim + 1) {
            let change = runtime
                .block_on(tokio::time::timeout(WAIT_TIMEOUT, watch.message()))
                .unwrap()
                .unwrap()
                .unwrap();
            change
                .tasks
                .into_iter()
                .for_each(|task| changes.entry(task.name).or_default().push(task.machine));
            position = change.position;
        }
        nodes[victim] = start(victim);
        assert_eq!(list(&mut callers[victim]).tasks.len(), 10 * (victim + 1));
    }
    assert!(changes.values().all(|machines| *machines == [None, Some("large".to_owned())]), "{changes:?}");

    // The tool uses the same port.
    let admin =
        "--tls-ca certs/ca.pem --tls-cert certs/operator-admin.pem --tls-key certs/operator-admin.key";
    until("the tool lists the members", || {
        tool(folder, &format!("members --node {} {admin}", addresses[0])).status.success().then_some(())
    });

    let invalid = runtime.block_on(callers[0].watch(WatchRequest { position: "17".to_owned() }));
    assert_eq!(invalid.unwrap_err().code(), tonic::Code::InvalidArgument);

    // An open watch does not keep a server from stopping.
    let _watch = runtime.block_on(callers[0].watch(WatchRequest { position })).unwrap();
    nodes[0].signal(Signal::TERM);
    assert!(nodes[0].wait().success(), "{}", nodes[0].output());
}
