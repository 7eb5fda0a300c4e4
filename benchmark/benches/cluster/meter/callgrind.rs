//! Counts the instructions that processes run in user space. Unlike their times, the counts hardly depend on the machine's load.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::system::Outcome;

/// Runs programs under valgrind's tool callgrind, and reads their counts.
pub(crate) struct Callgrind {
    dir: PathBuf,
    /// callgrind numbers the files of each process.
    dumps: u32,
}

impl Callgrind {
    /// The profiles go into `dir`.
    pub(crate) fn new(dir: &Path) -> Outcome<Callgrind> {
        let version = Command::new("valgrind").arg("--version").output();
        version.map_err(|error| format!("counting instructions needs the program valgrind: {error}"))?;
        fs::create_dir_all(dir)?;
        Ok(Callgrind { dir: dir.to_owned(), dumps: 0 })
    }

    pub(crate) fn launch(&self, program: &Path) -> Command {
        let mut command = Command::new("valgrind");
        command.arg("--tool=callgrind").arg(format!("--callgrind-out-file={}/%p", self.dir.display()));
        command.arg(self.pipes()).arg(program);
        command
    }

    /// A killed process leaves its pipes behind, so they must not lie in the system's temporary folder.
    fn pipes(&self) -> String {
        format!("--vgdb-prefix={}/pipe", self.dir.display())
    }

    /// The instructions of all these processes during `work`, and the time for which they were counted.
    pub(crate) async fn count(
        &mut self,
        processes: &[u32],
        work: impl Future<Output = Outcome<()>>,
    ) -> Outcome<(u64, Duration)> {
        let begun = Instant::now();
        self.order(processes, "zero")?;
        work.await?;
        let time = begun.elapsed();
        self.order(processes, "dump")?;
        self.dumps += 1;
        let totals =
            processes.iter().map(|process| total_in(&self.dir.join(format!("{process}.{}", self.dumps))));
        Ok((totals.sum::<Outcome<u64>>()?, time))
    }

    fn order(&self, processes: &[u32], order: &str) -> Outcome<()> {
        for process in processes {
            let output =
                Command::new("vgdb").arg(self.pipes()).arg(format!("--pid={process}")).arg(order).output()?;
            if !output.status.success() {
                return Err(format!("vgdb has failed: {}", output.stderr.escape_ascii()).into());
            }
        }
        Ok(())
    }
}

fn total_in(profile: &Path) -> Outcome<u64> {
    let text = fs::read_to_string(profile)?;
    let total = text.lines().find_map(|line| line.strip_prefix("summary:"));
    Ok(total.ok_or_else(|| format!("{} has no summary", profile.display()))?.trim().parse()?)
}
