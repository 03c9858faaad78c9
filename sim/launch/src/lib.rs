//! Builds and runs the simulator from an ordinary build.
//!
//! The simulator is the same workspace compiled with `--cfg madsim`. So that no variable has to be
//! set by hand, an ordinary `storm` and the test `sim/tests/seeds.rs` call [`exec`], which lets
//! cargo build the simulated `storm` and runs it. Its target directory is `target/sim` and its
//! profile `sim`, so neither build invalidates the other. A third build, in `target/edges`, counts
//! the edges that the code of the node executes ([`exec_counting`]).
//!
//! Invariants: uses only std, so that it costs the ordinary build nothing; keeps the user's own
//! flags (`RUSTFLAGS`); removes variables that an outer cargo has set for this process, because
//! they would make cargo compile everything again.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "starts cargo; runs in the ordinary build, never inside the simulator"
)]

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};

/// Flags that turn a build into a simulation.
const CFG: [&str; 2] = ["--cfg", "madsim"];

/// Separates flags in `CARGO_ENCODED_RUSTFLAGS`.
const SEPARATOR: &str = "\u{1f}";

/// The program to build and run: package, binary, profile.
const PROGRAM: [&str; 6] = ["-p", "storm", "--bin", "storm", "--profile", "sim"];

/// Variables of cargo that users set themselves; all others come from an outer cargo.
const KEPT_VARIABLES: [&str; 8] = [
    "CARGO_HOME",
    "CARGO_INCREMENTAL",
    "CARGO_PROFILE_",
    "CARGO_NET_",
    "CARGO_HTTP_",
    "CARGO_REGISTR",
    "CARGO_BUILD_JOBS",
    "CARGO_TERM_",
];

/// Builds the simulated `storm` if necessary, runs it with `args` in the current folder, and
/// returns its exit code.
pub fn exec<I>(args: I) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString>,
{
    build_and_run(args, command)
}

/// The same with a `storm` that counts edges, and with `variables` in its environment.
pub fn exec_counting<I>(args: I, variables: &[(&str, &str)]) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString>,
{
    build_and_run(args, |root, args| {
        let mut command = counting(root, args);
        command.envs(variables.iter().copied());
        command
    })
}

/// Runs the command that `make` returns for the workspace's folder and `args`.
fn build_and_run<I>(args: I, make: impl FnOnce(&Path, &[OsString]) -> Command) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString>,
{
    let root = root();
    if !root.join("Cargo.toml").is_file() {
        eprintln!(
            "storm builds the simulator from its sources, which are missing in {}",
            root.display()
        );
        return ExitCode::FAILURE;
    }
    let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    match make(&root, &args).status() {
        Ok(status) => ExitCode::from(shell_exit_code(status)),
        Err(error) => {
            eprintln!("cannot run cargo: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Builds an ordinary `seaworthy` beside this program, whose folder is `dir`, so that both come
/// from the same sources. Without sources it builds nothing, and the existing program is used.
pub fn build_product(dir: &Path, release: bool) -> Result<(), String> {
    let root = root();
    let Some(target) = dir.parent().filter(|_| root.join("Cargo.toml").is_file()) else {
        return Ok(());
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    for (name, _) in std::env::vars_os() {
        if is_inherited(&name.to_string_lossy()) {
            command.env_remove(&name);
        }
    }
    command.args(["build", "--quiet", "-p", "seaworthy", "--bin", "seaworthy"]);
    command.args(release.then_some("--release"));
    command.arg("--manifest-path").arg(root.join("Cargo.toml"));
    command.arg("--target-dir").arg(target);
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("cargo could not build seaworthy: {status}")),
        Err(error) => Err(format!("cannot run cargo: {error}")),
    }
}

/// The commit that is checked out, with a `+` if files have changed; none if git cannot tell.
pub fn commit() -> Option<String> {
    let git = |args: &[&str]| {
        let mut command = Command::new("git");
        let output = command.args(args).current_dir(root()).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    let hash = git(&["rev-parse", "--short=12", "HEAD"])?;
    let changed = git(&["status", "--porcelain", "--untracked-files=no"])?;
    Some(format!(
        "{hash}{}",
        if changed.is_empty() { "" } else { "+" }
    ))
}

/// The folder of the workspace.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors()
        .nth(2)
        .expect("this crate is in sim/launch")
        .to_owned()
}

/// The cargo command for the simulator.
fn command(root: &Path, args: &[OsString]) -> Command {
    cargo_run(root, "sim", args)
}

/// The cargo command for the simulator that counts edges.
fn counting(root: &Path, args: &[OsString]) -> Command {
    let mut command = cargo_run(root, "edges", args);
    command.env("RUSTC_WORKSPACE_WRAPPER", count_edges(root));
    command
}

/// The script that calls the compiler for the counting build.
fn count_edges(root: &Path) -> PathBuf {
    root.join("sim").join("launch").join("count-edges")
}

/// The cargo command that builds `storm` in `target/{target}` and runs it with `args`.
fn cargo_run(root: &Path, target: &str, args: &[OsString]) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    for (name, _) in std::env::vars_os() {
        if is_inherited(&name.to_string_lossy()) {
            command.env_remove(&name);
        }
    }
    command.env(
        "CARGO_ENCODED_RUSTFLAGS",
        flags(variable("CARGO_ENCODED_RUSTFLAGS"), variable("RUSTFLAGS")),
    );
    command.env_remove("RUSTFLAGS");
    command.args(["run", "--quiet"]).args(PROGRAM);
    command.arg("--manifest-path").arg(root.join("Cargo.toml"));
    command
        .arg("--target-dir")
        .arg(root.join("target").join(target));
    command.arg("--").args(args);
    command
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Whether an outer cargo sets this variable for its children.
fn is_inherited(name: &str) -> bool {
    name.starts_with("CARGO") && !KEPT_VARIABLES.iter().any(|kept| name.starts_with(kept))
}

/// The user's flags, then ours, unless an outer call has already added them: other flags would make
/// cargo compile everything again. Like cargo, prefers the encoded form if both are set.
fn flags(encoded: Option<String>, plain: Option<String>) -> String {
    let mut flags: Vec<String> = match (encoded, plain) {
        (Some(encoded), _) => encoded.split(SEPARATOR).map(str::to_owned).collect(),
        (None, Some(plain)) => plain.split_whitespace().map(str::to_owned).collect(),
        (None, None) => Vec::new(),
    };
    flags.retain(|flag| !flag.is_empty());
    if !flags.windows(CFG.len()).any(|some| some == CFG) {
        flags.extend(CFG.map(str::to_owned));
    }
    flags.join(SEPARATOR)
}

/// The exit code as a shell reports it: 128 plus the signal's number for a process that a signal
/// killed.
fn shell_exit_code(status: ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt;
    let signalled = || status.signal().map(|signal| signal + 128);
    let code = status.code().or_else(signalled).unwrap_or(1);
    u8::try_from(code).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_flags_come_before_ours() {
        assert_eq!(flags(None, None), "--cfg\u{1f}madsim");
        assert_eq!(
            flags(None, Some("-A  b".into())),
            "-A\u{1f}b\u{1f}--cfg\u{1f}madsim"
        );
        assert_eq!(
            flags(Some("-A\u{1f}b c".into()), Some("-D".into())),
            "-A\u{1f}b c\u{1f}--cfg\u{1f}madsim"
        );
        assert_eq!(flags(Some(String::new()), None), "--cfg\u{1f}madsim");
        assert_eq!(flags(Some(flags(None, None)), None), "--cfg\u{1f}madsim");
    }

    #[test]
    fn only_variables_of_an_outer_cargo_are_removed() {
        assert!(is_inherited("CARGO_MANIFEST_DIR"));
        assert!(is_inherited("CARGO_ENCODED_RUSTFLAGS"));
        assert!(is_inherited("CARGO_TARGET_DIR"));
        assert!(!is_inherited("CARGO_HOME"));
        assert!(!is_inherited("CARGO_INCREMENTAL"));
        assert!(!is_inherited("CARGO_REGISTRIES_X_INDEX"));
        assert!(!is_inherited("PATH"));
    }

    #[test]
    fn cargo_command_ends_with_the_arguments() {
        let command = command(&root(), &["run".into(), "--seeds".into()]);
        let args: Vec<String> = command
            .get_args()
            .map(|arg| arg.to_string_lossy().into_owned())
            .collect();
        assert_eq!(args[0], "run");
        assert_eq!(args[args.len() - 3..], ["--", "run", "--seeds"]);
        assert!(args.iter().any(|arg| arg.ends_with("target/sim")));
    }

    #[test]
    fn counting_build_has_its_own_folder_and_compiler_wrapper() {
        let command = counting(&root(), &["run".into()]);
        let has = |end: &str| {
            let mut args = command.get_args().map(|arg| arg.to_string_lossy());
            args.any(|arg| arg.ends_with(end))
        };
        assert!(has("target/edges") && !has("target/sim"));
        let wrapper = command.get_envs().find_map(|(name, value)| {
            (name == "RUSTC_WORKSPACE_WRAPPER").then(|| PathBuf::from(value.unwrap_or_default()))
        });
        assert!(wrapper.is_some_and(|path| path.is_file()));
    }

    #[test]
    fn all_crates_of_the_node_but_two_are_instrumented_and_no_others() {
        let is_counted = |file: &str| {
            assert!(root().join(file).is_file(), "{file}");
            let mut compiler = Command::new(count_edges(&root()));
            let called = compiler.args(["echo", "--crate-name", "a", file, "-C", "opt-level=3"]);
            let output = called.output().expect("the script starts");
            let text = String::from_utf8(output.stdout).expect("echo prints its arguments");
            assert!(text.contains(file));
            text.contains("sancov-module")
        };
        let mut uncounted = Vec::new();
        for entry in root().join("node").read_dir().expect("node is a folder") {
            let entry = entry.expect("node can be read");
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_crate = entry.path().join("Cargo.toml").is_file();
            if is_crate && !is_counted(&format!("node/{name}/src/lib.rs")) {
                uncounted.push(name);
            }
        }
        uncounted.sort();
        assert_eq!(uncounted, ["raft-proto", "registry"]);
        assert!(!is_counted("sim/src/lib.rs"));
    }

    #[test]
    fn workspace_root_is_found() {
        assert!(root().join("sim/launch/Cargo.toml").is_file());
    }
}
