//! The operator moves a workload from memory to disk, or splits its shards, with the code of `Reshape`. The tool
//! may lose its power in any step, and a colleague may abort it. The operator then believes its messages.
//!
//! The new cluster must have the effect of each record of the old one. Its timers, keys, links and feeds go on.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use lovebird::host::Config;
use lovebird::reshape::Reshape;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_storage::{Disk, MemoryDisk};
use tokio::sync::Notify;

use super::Kind;
use crate::cluster::{Cluster, NodeState, OPERATOR};
use crate::mixed::cast::Fork;
use crate::mixed::operator::grow_from;
use crate::mixed::scene::{Broken, Scene, pause, until};
use crate::plan::{Feature, Rng};
use crate::world::files_in;

pub(crate) const KIND: Kind = Kind {
    name: "reshape",
    weight: 3,
    fits: |plan| match plan.has_diaries() {
        true => plan.may_fork() && !plan.has(Feature::OnDisk) && !plan.has(Feature::Primary),
        false => plan.has(Feature::Splits),
    },
    play: |scene, rng| Box::pin(play(scene, rng)),
};

const ATTEMPTS: u32 = 3;
const PATIENCE: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Trouble {
    None,
    PowerLoss,
    Kill,
    Abort,
}

struct Tool<'a> {
    scene: &'a Scene,
    /// The first node of the new cluster.
    founder: &'a NodeState,
    disk: MemoryDisk,
    /// Whether the operator has a reason to think that the old cluster refuses commands.
    may_be_stopped: Cell<bool>,
    last_error: RefCell<String>,
}

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    // Hidden damage may need a rescue, which would wait for this claim.
    let intact =
        |cluster: &Cluster| cluster.whole_members().ok().filter(|_| cluster.undamaged() == cluster.ids());
    let Some((_claim, change)) = scene.claim(intact).await.zip(scene.cast().reshape()) else { return Ok(()) };
    let founder = scene.cluster.machine(scene.any_node(&mut rng));
    scene.begin(&KIND, &[founder.id], change);
    let tool = Tool {
        scene,
        founder,
        disk: MemoryDisk::new(),
        may_be_stopped: Cell::new(false),
        last_error: RefCell::default(),
    };
    // After a fork, a feed may be lost, and a reshape then refuses.
    let has_forked = scene.cast().forks() > 0;
    let is_easy =
        scene.is_calm() && !(has_forked && (scene.plan.has(Feature::Link) || scene.plan.has(Feature::Sink)));
    for number in 0..ATTEMPTS {
        let trouble =
            *rng.one_of(&[Trouble::PowerLoss, Trouble::Kill, Trouble::Abort, Trouble::None, Trouble::None]);
        if tool.attempt(trouble, &mut rng).await {
            // If the old cluster still took commands, the new one would lack them.
            pause(&mut rng, 1500).await;
            return tool.start_new_cluster().await;
        }
        if is_easy && number == 0 && trouble == Trouble::None {
            return Err(
                format!("it fails, although nothing has disturbed it: {}", tool.last_error.take()).into()
            );
        }
        if rng.once_in(4) {
            break;
        }
    }
    if tool.may_be_stopped.get() {
        until(async || tool.give_up().await).await?;
        scene.checker.tally("aborted reshapes");
    }
    Ok(())
}

impl Tool<'_> {
    fn command(&self) -> Reshape {
        let config: Config = self.founder.config();
        let program = self.scene.cast().reshaped_program();
        let transport = Arc::new(self.scene.transport(OPERATOR));
        Reshape::new(config, Ok(program), Arc::new(self.disk.mount()), transport).patience(PATIENCE)
    }

    /// Returns whether the reshape has finished.
    async fn attempt(&self, trouble: Trouble, rng: &mut Rng) -> bool {
        // The trouble comes shortly after one of the steps has begun.
        let step = format!("Step {} of", rng.between(1, 6));
        let has_begun = Arc::new(Notify::new());
        let begin = has_begun.clone();
        let checker = self.scene.checker.clone();
        let command = self.command().on_progress(move |line| {
            checker.note(line);
            if line.starts_with(&step) {
                begin.notify_one();
            }
        });
        if trouble == Trouble::PowerLoss {
            self.disk.crash_at(rng.between(1, 300), || false, || ());
        }
        let moment = async {
            has_begun.notified().await;
            pause(rng, 40).await;
        };
        let running = command.run(self.scene.addresses());
        let result = match trouble {
            Trouble::Kill => tokio::select! {
                biased;
                result = running => Some(result),
                () = moment => None,
            },
            Trouble::Abort => Some(join(running, self.abort_at(moment)).await.0),
            Trouble::None | Trouble::PowerLoss => Some(running.await),
        };
        self.disk.crash();
        match result {
            Some(Ok(_)) => return true,
            Some(Err(error)) => self.on_error(&error),
            None => {
                self.scene.checker.record("interrupted tools", "a reshape");
                self.may_be_stopped.set(true);
            }
        }
        false
    }

    async fn abort_at(&self, moment: impl Future<Output = ()>) {
        if runtime::timeout(PATIENCE, moment).await.is_ok() {
            self.scene.checker.note("a colleague aborts the reshape");
            if let Err(error) = self.command().abort(self.scene.addresses()).await {
                self.on_error(&error);
            }
        }
    }

    fn on_error(&self, error: &lovebird::reshape::Error) {
        self.scene.checker.record("failures of reshapes", error);
        self.last_error.replace(error.to_string());
        self.may_be_stopped.set(self.may_be_stopped.get() || error.leaves_cluster_stopped());
    }

    async fn give_up(&self) -> Result<(), Broken> {
        match self.command().abort(self.scene.addresses()).await {
            Err(error) if error.to_string().contains("go back") => {
                Ok(self.command().go_back(self.scene.addresses()).await?)
            }
            result => Ok(result?),
        }
    }

    async fn start_new_cluster(&self) -> Result<(), Broken> {
        self.scene.checker.record("finished reshapes", self.founder.path.display());
        self.scene.cluster.close().await;
        self.founder.take_new_disk(IfEmpty::Wait);
        for path in files_in(&self.disk, &self.founder.path) {
            copy_file(&self.disk, &self.founder.disk, &path)?;
        }
        self.scene.cast().on_fork(Fork::Reshape);
        grow_from(self.scene, Some(self.founder.id));
        Ok(())
    }
}

fn copy_file(from: &MemoryDisk, to: &MemoryDisk, path: &Path) -> std::io::Result<()> {
    let original = from.open(path)?;
    let mut bytes = vec![0; original.len()? as usize];
    original.read_at(0, &mut bytes)?;
    let folder = path.parent().unwrap_or(path);
    to.create_dir(folder)?;
    let copy = to.create(path)?;
    copy.write_at(0, &bytes)?;
    copy.sync_data()?;
    to.sync_dir(folder)
}
