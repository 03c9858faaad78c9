//! `cargo test -p sim -- --seeds N`: makes a sweep of N runs, from an ordinary build.
//!
//! This is a launcher, not a test of libtest (`harness = false`): it passes the arguments after
//! `--` to `storm run`, which `sim-launch` builds with `--cfg madsim` in `target/sim`. Without
//! arguments it runs a few seeds, so that `cargo test -p sim` is quick. With a filter or flags of
//! libtest (`cargo test some_name`, `-- --nocapture`) it does nothing, like any test that the
//! filter excludes.
#![expect(
    clippy::disallowed_macros,
    reason = "a launcher in the ordinary build; it never runs inside the simulator"
)]

use std::process::ExitCode;

/// Number of runs without arguments.
const SEEDS: &str = "20";

/// Options of `storm run` that select this launcher.
const OURS: [&str; 8] = [
    "--seeds",
    "--seed",
    "--first-seed",
    "--scenario",
    "--evenly",
    "--shard",
    "--jobs",
    "--json",
];

fn main() -> ExitCode {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let asked = |arg: &String| OURS.contains(&arg.split('=').next().unwrap_or_default());
    let mut args = vec!["run".to_owned()];
    if given.is_empty() {
        args.extend(["--seeds".to_owned(), SEEDS.to_owned()]);
    } else if given.iter().any(asked) {
        args.extend(given);
    } else {
        println!("seeds: skipped (`cargo test -p sim -- --seeds N` runs them)");
        return ExitCode::SUCCESS;
    }
    sim_launch::exec(args)
}
