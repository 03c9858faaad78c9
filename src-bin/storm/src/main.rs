//! The program `storm`: the command line of the simulator. An ordinary build of it is only a
//! launcher: it builds and runs the simulation build, or, for `storm live`, the program of the
//! package `live`.

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    /// Where sweeps start by default, and so in CI. It advances when work on an issue begins, and
    /// never to get rid of a failure.
    const FIRST_SEED: u64 = 27_113_000_000;
    sim::cli::main(FIRST_SEED)
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    let args: Vec<std::ffi::OsString> = std::env::args_os().skip(1).collect();
    match args.split_first() {
        Some((command, args)) if command == "live" => sim_launch::exec_live(args),
        _ => sim_launch::exec(args),
    }
}
