//! Tests the commands for stopped nodes: `rescue` after the loss of a majority, and `import` of an exported snapshot.

use std::fs;

use crate::support::{address, at, json, json_lines, run, standing};
use lovebird_tests::harness::{Cluster, until};

/// The `--data` arguments for these nodes.
fn data(cluster: &Cluster, ids: &[u64]) -> String {
    let each = |id: &u64| format!("--data {}", cluster.nodes[*id as usize - 1].data.display());
    ids.iter().map(each).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "slow"]
fn a_survivor_continues_after_the_majority_is_lost() {
    let mut cluster = Cluster::start(3, &[]);
    for _ in 0..20 {
        cluster.propose(1, "x+=1");
    }
    cluster.agree(&["x".to_owned()]);

    // The directory of a running node is refused.
    let refused = run(&format!("rescue {} --confirm test", data(&cluster, &[1]))).refused();
    assert!(refused.contains("is in use by another process"), "{refused}");

    cluster.kill_all();
    // The disk of node 3 is lost. The disks of nodes 1 and 2 still exist. These two nodes are a majority, so a rescue is refused. After
    // that, the test rescues node 1 alone, as if the disk of node 2 were lost, too.
    fs::remove_dir_all(&cluster.node(3).data).unwrap();
    let all = run(&format!("rescue {}", data(&cluster, &[1, 2]))).refused();
    assert!(all.contains("which is a majority") && all.contains("nothing has been done"), "{all}");

    let survivor = data(&cluster, &[1]);
    let looked = run(&format!("rescue {survivor} --look")).done();
    for part in ["log index 20", "which is no majority", "records from log index "] {
        assert!(looked.contains(part), "{part:?} is missing in {looked}");
    }
    let stray =
        std::path::Path::new(survivor.split_whitespace().last().unwrap()).join("snapshots/group-0/stray");
    std::fs::write(&stray, "").unwrap();
    let alone = run(&format!("rescue {survivor} --look")).done();
    assert!(
        alone.contains("move it out of this directory") && alone.contains("ends at log index 20"),
        "{alone}"
    );
    let beside = run(&format!("rescue {} --look", data(&cluster, &[1, 2]))).done();
    assert!(beside.contains("lose no acknowledged record"), "{beside}");
    std::fs::remove_file(stray).unwrap();
    let asked = run(&format!("rescue {survivor}")).refused();
    assert!(asked.contains("confirm it with --confirm \"test\""), "{asked}");
    let wrong = run(&format!("rescue {survivor} --confirm yes")).refused();
    assert!(wrong.contains("nothing has been done: the cluster is called \"test\""), "{wrong}");

    let printed = run(&format!("rescue {survivor} --confirm test --json")).done();
    let lines = json_lines(&printed);
    // A node saves its commit index only with a later write.
    assert!((1..=21).contains(&lines[0]["progress"]["lost_from"].as_u64().unwrap()), "{printed}");
    let done = &lines[1];
    assert_eq!(
        (&done["done"], &done["node"], &done["last_index"]),
        (&"rescue".into(), &1.into(), &20.into())
    );
    assert_ne!(done["cluster"], done["was"]);

    // After the rescue, node 1 starts as before, and forms a cluster alone.
    cluster.node(1).start();
    cluster.leader();
    assert_eq!(cluster.read(1, "x").1, 20);
    assert_eq!(cluster.propose(1, "x+=1"), (21, 21));
    // A node of the old cluster is refused.
    let said = cluster.node(2).refusal();
    assert!(said.contains("has retired"), "{said}");
    // With an empty directory, a node of the old cluster can join the new one.
    let first = address(&cluster, 1).to_owned();
    for id in [2, 3] {
        let node = cluster.node(id);
        if node.data.exists() {
            fs::remove_dir_all(&node.data).unwrap();
        }
        (node.peers, node.joins) = (Vec::new(), vec![first.clone()]);
        node.start();
        until("it listens", || cluster.nodes[id as usize - 1].status());
        let added = run(&format!("add {id}={} {}", address(&cluster, id), at(&cluster, &[1]))).done();
        assert!(added.starts_with(&format!("Node {id} votes now")), "{added}");
    }
    assert_eq!(standing(&json(&format!("members {}", at(&cluster, &[2]))), "voter"), [1, 2, 3]);
    assert_eq!(cluster.agree(&["x".to_owned()]), (21, vec![21]));
}

#[test]
fn a_new_cluster_starts_from_an_export() {
    let mut cluster = Cluster::start_shared(1, &[]);
    for _ in 0..7 {
        cluster.propose(1, "x+=2");
    }
    let file = cluster.directory().join("state.snapshot");
    run(&format!("export {} {}", file.display(), at(&cluster, &[1]))).done();
    // The export does not contain later commands.
    cluster.propose(1, "x+=2");

    let id = cluster.newcomer(&[]);
    let own = address(&cluster, id).to_owned();
    let node = cluster.node(id);
    let import = format!(
        "import {} --data {} --cluster copy --id {id} --address {own}",
        file.display(),
        node.data.display()
    );
    let done = json(&import);
    assert_eq!((&done["done"], &done["last_index"]), (&"import".into(), &7.into()));
    // A directory that is in use is refused.
    let again = run(&import.replace("--cluster copy", "--cluster other")).refused();
    assert!(again.contains("cannot begin a cluster from the snapshot"), "{again}");

    (node.cluster, node.peers, node.joins) = ("copy".to_owned(), vec![(id, own.clone())], Vec::new());
    node.start();
    until("the copy serves", || {
        let status = cluster.nodes[id as usize - 1].status()?;
        (status.leader == Some(id)).then_some(())
    });
    assert_eq!(cluster.read(id, "x").1, 14);
    assert_eq!(cluster.propose(id, "x+=1"), (8, 15));
    assert_eq!(cluster.read(1, "x").1, 16);

    let broken = cluster.directory().join("broken.snapshot");
    fs::write(&broken, &fs::read(&file).unwrap()[..100]).unwrap();
    let target = cluster.directory().join("nowhere");
    let refused = run(&format!(
        "import {} --data {} --cluster c --id 1 --address 127.0.0.1:1",
        broken.display(),
        target.display()
    ))
    .refused();
    assert!(refused.contains("export the snapshot again or choose another one"), "{refused}");
}

#[test]
fn unpack_writes_the_database_of_a_backup_and_overwrites_nothing() {
    let (folder, fixture) = (
        tempfile::tempdir().unwrap(),
        concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/promises/fixtures/format-7"),
    );
    let database = folder.path().join("till.db");
    let unpack = |file: &str| format!("unpack {fixture}/{file} {}", database.display());
    for (file, reason) in [
        ("data", "it is a folder"),
        ("group-1.snapshot", "state in memory"),
        ("data/identity", "cannot unpack"),
    ] {
        assert!(run(&unpack(file)).err.contains(reason) && !database.exists(), "{file}");
    }
    assert_eq!(json(&unpack("group-0.snapshot"))["index"], 6);
    assert!(run(&unpack("group-2.snapshot")).err.contains("already exists"));
    let sum = rusqlite::Connection::open(&database).unwrap().query_row(
        "SELECT sum(amount) FROM sales",
        [],
        |row| row.get(0),
    );
    assert_eq!(sum, Ok(15));
}

#[test]
#[ignore = "slow"]
fn init_lets_a_waiting_node_form_its_cluster_once() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.kill_all();
    fs::remove_dir_all(&cluster.node(1).data).unwrap();
    cluster.node(1).flags.push("--auto-join".to_owned());
    cluster.node(1).start();
    cluster.node(1).wait_for_line("lovebird init");
    let init = format!("init {}", data(&cluster, &[1]));
    assert!(run(&init).done().contains("a new cluster forms"));
    assert_eq!(cluster.propose_with_retries(1, "x+=1").1, 1);
    assert!(run(&init).refused().contains("already belongs to a cluster"));
}
