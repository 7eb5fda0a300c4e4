//! Gives all nodes of a cluster slow syncs, slow name look-ups or wrong wall clocks. Needs Linux and a C compiler.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::Cluster;

/// Compiles a C file of this package into `dir`. Returns the argument for `env` that loads it.
pub fn compile(source: &str, dir: &Path) -> String {
    let (source, library) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(source), dir.join("shim.so"));
    let status =
        Command::new("cc").args(["-shared", "-fPIC"]).arg(source).args(["-ldl", "-o"]).arg(&library).status();
    assert!(status.unwrap().success());
    format!("LD_PRELOAD={}", library.display())
}

/// The settings of `shim.c`.
pub struct Shim(PathBuf);

impl Shim {
    /// Loads the shim into the nodes that start from now on.
    pub fn load(cluster: &mut Cluster) -> Shim {
        let dir = cluster.directory().to_owned();
        let preload = compile("src/harness/shim.c", &dir);
        for node in &mut cluster.nodes {
            node.launcher = vec!["env".into(), preload.clone(), format!("SHIM_DIR={}", dir.display())];
        }
        Shim(dir)
    }

    /// Sets `sync_ms`, `lookup_ms` or `ahead_s`.
    pub fn set(&self, name: &str, value: u64) {
        std::os::unix::fs::symlink(value.to_string(), self.0.join("next")).unwrap();
        std::fs::rename(self.0.join("next"), self.0.join(name)).unwrap();
    }
}
