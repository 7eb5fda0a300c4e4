//! Runs the fuzz target `handlers` without a fuzzer. It sends messages with extreme values, and checks that an honest client is served.
//!
//! `LOVEBIRD_SEED` sets the seed of the random inputs, and `LOVEBIRD_INPUTS` sets their number.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;

use lovebird::Primary;

#[path = "../../fuzz/handlers/mod.rs"]
#[allow(unreachable_pub)]
mod handlers;

use handlers::{Counter, Victim};

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_honest_client_is_served_despite_random_extreme_messages() {
    let seed = setting("LOVEBIRD_SEED", 1);
    println!("LOVEBIRD_SEED={seed}");
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let input =
        |number: u64| (0..256).map(|at| hasher.hash_one((seed, number, at)) as u8).collect::<Vec<_>>();
    let mut victim = Victim::<Counter>::start().await;
    for number in 0..setting("LOVEBIRD_INPUTS", 40) {
        victim.attack(&input(number)).await;
    }
    victim.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_honest_client_is_served_despite_the_saved_inputs_of_the_fuzzer() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/handlers");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    let mut victim = Victim::<Primary<Counter>>::start().await;
    for file in files {
        println!("{}", file.display());
        victim.attack(&std::fs::read(file).unwrap()).await;
    }
    victim.finish().await;
}
