//! The programs that follow orders, and how to build those of other projects.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::MEMORY;
use crate::system::Outcome;

/// Debian's packages of hashicorp/raft, of its store, and of the compiler.
pub(crate) const GO_PACKAGES: [&str; 3] =
    ["golang-github-hashicorp-raft-dev", "golang-github-hashicorp-raft-boltdb-dev", "golang-go"];

/// What the nodes run.
#[derive(Debug)]
pub(crate) enum Program {
    /// This program, with the database of that name, or with [`MEMORY`].
    Lovebird(&'static str),
    Hiqlite(PathBuf),
    Hashicorp {
        file: PathBuf,
        version: String,
    },
}

impl Program {
    /// Builds the crate in `benchmark/hiqlite`. The first build takes minutes.
    pub(crate) fn hiqlite() -> Outcome<Program> {
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("hiqlite");
        let mut cargo = Command::new(env!("CARGO"));
        build("hiqlite", cargo.args(["build", "--release", "--locked", "--target-dir"]).arg(&target))?;
        Ok(Program::Hiqlite(target.join("release/hiqlite-node")))
    }

    /// Builds `benchmark/hashicorp`. Returns `None` if one of the [`GO_PACKAGES`] is missing.
    pub(crate) fn hashicorp() -> Outcome<Option<Program>> {
        let [Some(version), Some(_), Some(_)] = GO_PACKAGES.map(installed_version) else { return Ok(None) };
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("hashicorp");
        let (mut go, file) = (Command::new("go"), target.join("hashicorp-node"));
        go.envs([("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode"), ("CGO_ENABLED", "0")]);
        build("hashicorp", go.env("GOCACHE", target.join("cache")).args(["build", "-o"]).arg(&file))?;
        Ok(Some(Program::Hashicorp { file, version }))
    }

    /// The name in the tables.
    pub(crate) fn name(&self) -> String {
        match self {
            Program::Lovebird(MEMORY) => "lovebird".to_owned(),
            Program::Lovebird(database) => format!("lovebird-{database}"),
            Program::Hiqlite(_) => "hiqlite".to_owned(),
            Program::Hashicorp { version, .. } => format!("hashicorp/raft {version}"),
        }
    }
}

fn build(folder: &str, command: &mut Command) -> Outcome<()> {
    match command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).status()? {
        status if status.success() => Ok(()),
        status => Err(format!("the build of {folder} has ended with {status}").into()),
    }
}

fn installed_version(package: &str) -> Option<String> {
    let format = "--showformat=${db:Status-Status} ${source:Upstream-Version}";
    let output = Command::new("dpkg-query").args(["--show", format, package]).output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.strip_prefix("installed ")?.to_owned())
}
