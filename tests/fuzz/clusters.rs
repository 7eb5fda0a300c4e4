//! The target `handlers`. Keeps its clusters alive between inputs, because starting a cluster takes much longer than an input.

use std::sync::{LazyLock, Mutex};

use lovebird::Primary;
use tokio::runtime::{Builder, Runtime};

use crate::handlers::{Counter, Victim};

/// New clusters replace the old ones after this many inputs.
const INPUTS_MAX: u32 = 1000;

/// One cluster in each model.
struct Clusters {
    state_machine: Victim<Counter>,
    primary_backup: Victim<Primary<Counter>>,
    inputs: u32,
}

static CLUSTERS: Mutex<Option<Clusters>> = Mutex::new(None);

/// The clock is not paused: tokio would let timeouts expire while the log and the state machine work on their own threads.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("a runtime can be started"));

/// Runs one input. Its length selects the model.
pub(crate) fn run(input: &[u8]) {
    let mut kept = CLUSTERS.lock().expect("a panic ends the process");
    RUNTIME.block_on(async {
        if let Some(old) = kept.take_if(|clusters| clusters.inputs == INPUTS_MAX) {
            tokio::join!(old.state_machine.finish(), old.primary_backup.finish());
        }
        let clusters = match &mut *kept {
            Some(clusters) => clusters,
            None => {
                let (state_machine, primary_backup) = tokio::join!(Victim::start(), Victim::start());
                kept.insert(Clusters { state_machine, primary_backup, inputs: 0 })
            }
        };
        clusters.inputs += 1;
        match input.len() % 2 {
            0 => clusters.state_machine.attack(input).await,
            _ => clusters.primary_backup.attack(input).await,
        }
    });
}
