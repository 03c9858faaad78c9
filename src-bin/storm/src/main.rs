//! The program `storm`: the command line of the simulator. An ordinary build of it is only a
//! launcher: it builds and runs the simulation build, or, for `storm live`, the program of the
//! package `live`.

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    let first_seed = env!("STORM_FIRST_SEED").parse();
    sim::cli::main(first_seed.expect("the build script prints a number"))
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    let args: Vec<std::ffi::OsString> = std::env::args_os().skip(1).collect();
    match args.split_first() {
        Some((command, args)) if command == "live" => sim_launch::exec_live(args),
        _ => sim_launch::exec(args),
    }
}
