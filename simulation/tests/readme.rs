//! The readme must say how to use the simulator in another crate.

#[test]
fn readme_lists_the_settings_that_another_crate_needs() {
    let readme = include_str!("../README.md");
    let workspace = concat!(include_str!("../../Cargo.toml"), include_str!("../../.cargo/config.toml"));
    for setting in
        ["[profile.simulation]", "check-cfg", "cfg(madsim)", "sim = [", "build.rustflags=['--cfg', 'madsim']"]
    {
        assert!(workspace.contains(setting), "the workspace no longer uses {setting}: update the readme");
        assert!(readme.contains(setting), "the readme lacks {setting}");
    }
    assert!(readme.contains("NodeBuilder"), "the readme must say that simulated builds have no NodeBuilder");
}
