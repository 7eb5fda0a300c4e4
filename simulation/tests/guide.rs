//! The guide's page about the simulator must stay true.

#[test]
fn guide_and_examples_have_the_same_settings() {
    let guide = include_str!("../../docs/guide/simulator.md");
    let config = include_str!("../../examples/lock-service/.cargo/config.toml");
    assert_eq!(config, include_str!("../../examples/scheduler/.cargo/config.toml"));
    assert_eq!(config, include_str!("../../examples/order-book/.cargo/config.toml"));
    for line in config.lines() {
        assert!(guide.contains(line), "the guide lacks {line}");
    }
}

#[cfg(madsim)]
#[allow(unreachable_pub, dead_code)]
#[path = "../../examples/jobs"]
mod jobs {
    include!("../../examples/jobs/service.rs");
    mod workload;

    #[test]
    fn workload_of_the_guide_runs() {
        let scenario = lovebird_simulation::run::Scenario::of("jobs", workload::workload);
        let outcome = scenario.seed(1).run();
        assert!(outcome.stats.violations.is_empty(), "{outcome:#?}");
    }
}

#[cfg(madsim)]
#[path = "../examples/template"]
mod template {
    use crate::mistakes::stock;

    mod workload;

    #[test]
    fn workload_of_the_template_runs() {
        let outcome = lovebird_simulation::run::Scenario::of("stock", workload::workload).seed(1).run();
        assert!(outcome.stats.violations.is_empty(), "{outcome:#?}");
    }
}
