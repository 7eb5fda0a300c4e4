//! Nodes of the last release and new nodes work together in one cluster, under load.
//!
//! `.ci/upgrade` builds the older programs from the history of this repository.

use std::process::Command;

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Load, program};

use super::*;

/// A program of the last release.
fn older_program(name: &str) -> PathBuf {
    let folder =
        std::env::var_os("LOVEBIRD_OLDER_PROGRAMS").expect("`.ci/upgrade` sets LOVEBIRD_OLDER_PROGRAMS");
    PathBuf::from(folder).join(name)
}

/// Upgrades the nodes one by one, but takes a step back on the way.
fn upgrade(layout: Layout) -> Deployment {
    let old = Build { program: older_program("arithmetic"), flags: "" };
    let new = Build { program: program::arithmetic(), flags: "" };
    let mut deployment = Deployment::start_with(&old, layout);
    let load = Load::with_timeout(&deployment.cluster, 3, LONG);
    load.run(1);

    // One new node. Leadership passes in both directions, and the old nodes send a snapshot.
    deployment.lead(2);
    deployment.switch(1, &new);
    deployment.lead(1);
    deployment.lead(3);
    deployment.catch_up_by_snapshot(1, &new);

    // Two new nodes. Each build needs the vote of the other build, and the new nodes send a snapshot.
    deployment.switch(2, &new);
    deployment.elect(1, 3);
    deployment.elect(3, 1);
    deployment.catch_up_by_snapshot(3, &old);
    deployment.lead(2);
    use_the_older_tool(&deployment);

    // The old build reads the directory that the new one has written.
    deployment.switch(2, &old);
    deployment.lead(2);
    load.run(1);

    deployment.switch(2, &new);
    deployment.switch(3, &new);
    for id in NODES {
        deployment
            .wait_for(id, "has the newest versions", |status| Some(status.versions) == status.supported);
    }
    load.run(1);
    load.check(&deployment.cluster);
    deployment
}

/// The tool of the last release operates the cluster through node 1, which runs the new build.
fn use_the_older_tool(deployment: &Deployment) {
    let older_tool = |command: &str| {
        let arguments = format!("{command} --json {}", at(&deployment.cluster, &[1]));
        // The leader refuses a successor that was silent for a while, which happens on a busy machine.
        until(&format!("the older tool does `{arguments}`"), || {
            let mut tool = Command::new(older_program("lovebird"));
            let output = tool.args(arguments.split_whitespace()).output().unwrap();
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
            json_lines(&String::from_utf8(output.stdout).unwrap()).pop().filter(|_| output.status.success())
        })
    };
    let of_group = |command: &str| older_tool(&format!("{command} {}", deployment.group_option()));
    assert_eq!(standing(&of_group("members"), "voter"), NODES);
    assert!(of_group("snapshot")["index"].as_u64().unwrap() > 0);
    assert_eq!(of_group("versions --hold 1")["hold"], 1);
    assert_eq!(of_group("versions --release")["hold"], Value::Null);
    assert_eq!(of_group("audit")["difference"], Value::Null);
    of_group("transfer 1");
    let folder = tempfile::tempdir().unwrap();
    let backup = older_tool(&format!("export --out {}", folder.path().display()));
    let (file, data) = (backup["file"].as_str().unwrap(), folder.path().join("data"));
    let import =
        format!("import {file} --data {} --cluster copy --id 1 --address 127.0.0.1:1", data.display());
    assert_eq!(json(&import)["done"], "import");
    // The present tool backs up the same nodes, whichever release they run.
    let out = folder.path().display();
    let own = json(&format!("export --out {out} {}", at(&deployment.cluster, &[1])));
    assert_eq!(own["groups"], backup["groups"]);
    json(&format!("backups {out} --check"));
}

#[test]
#[ignore = "needs the programs of the last release; `.ci/upgrade` runs it"]
fn an_older_program_is_upgraded_with_one_group() {
    use_the_older_tool(&upgrade(Layout::OneGroup));
}

#[test]
#[ignore = "needs the programs of the last release; `.ci/upgrade` runs it"]
fn an_older_program_is_upgraded_with_many_groups() {
    upgrade(Layout::FewGroups);
}
