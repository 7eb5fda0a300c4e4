//! The guide's page about the simulator must stay true.

#[test]
fn guide_and_examples_have_the_same_settings() {
    let guide = include_str!("../../docs/guide/simulator.md");
    let config = include_str!("../../examples/lock-service/.cargo/config.toml");
    assert_eq!(config, include_str!("../../examples/job-queue/.cargo/config.toml"));
    assert_eq!(config, include_str!("../../examples/order-book/.cargo/config.toml"));
    for line in config.lines() {
        assert!(guide.contains(line), "the guide lacks {line}");
    }
}

#[test]
fn feed_of_the_guide_is_that_of_the_template() {
    let guide = include_str!("../../docs/guide/simulator.md");
    let block = guide[guide.find("fn feeds(").unwrap()..].split("```").next().unwrap();
    for line in block.lines() {
        assert!(include_str!("../examples/template/workload.rs").contains(line), "the template lacks {line}");
    }
}

#[cfg(madsim)]
#[allow(unreachable_pub, dead_code)]
#[path = "../../examples/jobs"]
mod jobs {
    include!("../../examples/jobs/service.rs");
    mod simulation;

    #[test]
    fn workload_of_the_guide_runs() {
        let scenario = lovebird_simulation::run::Scenario::replicated::<simulation::Workers>("jobs");
        let outcome = scenario.seed(1).run();
        assert!(outcome.stats.violations.is_empty(), "{outcome:#?}");
    }
}

// Only type-checked, because each scenario that runs compiles another copy of the cluster.
#[cfg(madsim)]
#[allow(unreachable_pub, dead_code)]
#[path = "guide/dice.rs"]
mod dice;
