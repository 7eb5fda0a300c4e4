//! Gives all nodes of a cluster slow syncs, slow name look-ups or wrong wall clocks. Needs Linux and a C compiler.

use std::path::PathBuf;
use std::process::Command;

use super::Cluster;

/// The settings of `shim.c`.
pub struct Shim(PathBuf);

impl Shim {
    /// Loads the shim into the nodes that start from now on.
    pub fn load(cluster: &mut Cluster) -> Shim {
        let (dir, source) =
            (cluster.directory().to_owned(), concat!(env!("CARGO_MANIFEST_DIR"), "/src/harness/shim.c"));
        let library = dir.join("shim.so");
        assert!(
            Command::new("cc")
                .args(["-shared", "-fPIC", source, "-ldl", "-o"])
                .arg(&library)
                .status()
                .unwrap()
                .success()
        );
        for node in &mut cluster.nodes {
            node.launcher = vec![
                "env".into(),
                format!("LD_PRELOAD={}", library.display()),
                format!("SHIM_DIR={}", dir.display()),
            ];
        }
        Shim(dir)
    }

    /// Sets `sync_ms`, `lookup_ms` or `ahead_s`.
    pub fn set(&self, name: &str, value: u64) {
        std::os::unix::fs::symlink(value.to_string(), self.0.join("next")).unwrap();
        std::fs::rename(self.0.join("next"), self.0.join(name)).unwrap();
    }
}
