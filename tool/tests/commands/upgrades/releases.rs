//! Nodes of earlier releases and new nodes work together in one cluster, under load.
//!
//! `.ci/upgrade` builds the older programs from the history of this repository.

use std::process::Command;

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Load, program};

use super::*;

/// Upgrades the nodes one by one, but takes a step back on the way. `meanwhile` runs in the mixed cluster, when a new node leads.
fn upgrade_from(release: &str, layout: Layout, meanwhile: impl Fn(&Deployment)) -> Deployment {
    // Release 0.1 purges its log only after the snapshots that it takes by itself.
    let flags = if release == "0.1" { "--snapshot-records 5" } else { "" };
    let old = Build { program: older_program(release, "arithmetic"), flags };
    let new = Build { program: program::arithmetic(), flags: "" };
    let mut deployment = Deployment::start_with(&old, layout, release != "0.1");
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
    meanwhile(&deployment);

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

/// The tool of a release operates the cluster through node 1, which runs the new build.
fn use_the_older_tool(release: &str, deployment: &Deployment) {
    let older_tool = |command: &str| {
        let arguments = format!("{command} --json {}", at(&deployment.cluster, &[1]));
        // The leader refuses a successor that was silent for a while, which happens on a busy machine.
        until(&format!("the older tool does `{arguments}`"), || {
            let mut tool = Command::new(older_program(release, "lovebird"));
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
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_3_is_upgraded_with_one_group() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.3", deployment);
    use_its_tool(&upgrade_from("0.2.3", Layout::OneGroup, use_its_tool));
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_3_is_upgraded_with_many_groups() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.3", deployment);
    upgrade_from("0.2.3", Layout::FewGroups, use_its_tool);
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_2_is_upgraded_with_one_group() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.2", deployment);
    use_its_tool(&upgrade_from("0.2.2", Layout::OneGroup, use_its_tool));
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_2_is_upgraded_with_many_groups() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.2", deployment);
    upgrade_from("0.2.2", Layout::FewGroups, use_its_tool);
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_1_is_upgraded_with_one_group() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.1", deployment);
    use_its_tool(&upgrade_from("0.2.1", Layout::OneGroup, use_its_tool));
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_1_is_upgraded_with_many_groups() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.1", deployment);
    upgrade_from("0.2.1", Layout::FewGroups, use_its_tool);
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_0_is_upgraded_with_one_group() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.0", deployment);
    use_its_tool(&upgrade_from("0.2.0", Layout::OneGroup, use_its_tool));
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_2_0_is_upgraded_with_many_groups() {
    let use_its_tool = |deployment: &Deployment| use_the_older_tool("0.2.0", deployment);
    upgrade_from("0.2.0", Layout::FewGroups, use_its_tool);
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_of_0_1_is_upgraded() {
    let keeps_the_old_rules =
        |deployment: &Deployment| assert_eq!(deployment.versions()["in_force"]["library"], 0);
    upgrade_from("0.1", Layout::OneGroup, keeps_the_old_rules);
}
