//! The program `storm`: the command line of the simulator. A normal build first builds the
//! simulation build and then runs it. Only `storm live`, which drives real processes in real time,
//! runs in the normal build itself.

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    sim::cli::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    let args: Vec<std::ffi::OsString> = std::env::args_os().skip(1).collect();
    if args.first().is_some_and(|word| word == "live") {
        return live::main(args);
    }
    sim_launch::exec(args)
}
