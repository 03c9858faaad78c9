//! The program behind `storm live`, which builds and starts it.

fn main() -> std::process::ExitCode {
    live::main(std::env::args_os().collect())
}
