//! Builds and runs the simulator from an ordinary build.
//!
//! The simulator is the same workspace compiled with `--cfg madsim`. So that no variable has to be
//! set by hand, an ordinary `storm` and the test `sim/tests/seeds.rs` call [`exec`], which lets
//! cargo build the simulated `storm` and runs it. Its target directory is `target/sim` and its
//! profile `sim`, so neither build invalidates the other. With `STORM_PROFILE=dev` it is not
//! optimized. A third build, in `target/edges`, counts the edges that the code of the node executes
//! ([`exec_counting`]).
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
use std::io::{BufRead, BufReader, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

// The simulator replaces glibc's functions, installs a seccomp filter, and has some assembly. This
// crate has no dependencies, so the error appears at once.
#[cfg(not(all(
    target_os = "linux",
    target_env = "gnu",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
compile_error!(
    "The simulator needs Linux with glibc on x86-64 or aarch64. On macOS, Windows or Alpine, use \
     the dev container (.devcontainer/README.md) or a Linux VM."
);

/// Flags that turn a build into a simulation.
const CFG: [&str; 2] = ["--cfg", "madsim"];

/// Separates flags in `CARGO_ENCODED_RUSTFLAGS`.
const SEPARATOR: &str = "\u{1f}";

/// What cargo builds for the simulator.
const SIMULATOR: [&str; 4] = ["-p", "storm", "--bin", "storm"];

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

/// Builds the simulated `storm` if necessary, and replaces this process by it, with `args`. Returns
/// only if that fails.
pub fn exec<I>(args: I) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString>,
{
    match Profile::parse(variable("STORM_PROFILE").as_deref()) {
        Ok(profile) => simulator("sim", profile).exec(args, &[]),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// The same with a `storm` that counts edges, and with `variables` in its environment.
pub fn exec_counting<I>(args: I, variables: &[(&str, &str)]) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString>,
{
    counting().exec(args, variables)
}

/// Whether the sources of this program are on this machine. A package has none.
pub fn has_sources() -> bool {
    root().join("Cargo.toml").is_file()
}

/// What the user types to start this program: cargo's command in a checkout, otherwise `storm`.
pub fn invocation() -> &'static str {
    match std::env::current_exe() {
        Ok(own) if own.starts_with(root().join("target")) => "cargo run -p storm --",
        _ => "storm",
    }
}

/// The folder of the workspace.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors()
        .nth(2)
        .expect("this crate is in sim/launch")
        .to_owned()
}

/// The cargo profile of the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Profile {
    /// Builds quickly: for tests, and for replaying one seed between edits.
    Dev,
    /// Runs quickly: for sweeps and rehearsals.
    Sim,
}

impl Profile {
    /// Reads the value of `STORM_PROFILE`.
    fn parse(value: Option<&str>) -> Result<Self, String> {
        match value {
            Some("dev") => Ok(Self::Dev),
            None | Some("" | "sim") => Ok(Self::Sim),
            Some(other) => Err(format!(
                "STORM_PROFILE is `{other}`, but must be `sim` (optimized) or `dev` (quick to build)"
            )),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::Sim => "sim",
        }
    }

    /// Where cargo puts this profile's binaries, below the target directory.
    fn directory(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            Self::Sim => "sim",
        }
    }
}

/// A program, and the cargo command that builds it.
struct Build {
    cargo: Command,
    program: PathBuf,
}

impl Build {
    fn exec<I>(mut self, args: I, variables: &[(&str, &str)]) -> ExitCode
    where
        I: IntoIterator,
        I::Item: Into<OsString>,
    {
        if let Err(error) = self.build() {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
        let mut program = Command::new(&self.program);
        program.args(args.into_iter().map(Into::into));
        let error = program.envs(variables.iter().copied()).exec();
        eprintln!("cannot run {}: {error}", self.program.display());
        ExitCode::FAILURE
    }

    /// Runs cargo and shows its messages, unless it had nothing to do.
    fn build(&mut self) -> Result<(), String> {
        if !has_sources() {
            let root = root().display().to_string();
            return Err(format!(
                "storm is built from its sources, which are missing in {root}"
            ));
        }
        if std::io::stderr().is_terminal() && variable("CARGO_TERM_COLOR").is_none() {
            self.cargo.arg("--color=always");
        }
        let cannot_run = |error| format!("cannot run cargo: {error}");
        let cargo = self.cargo.stdin(Stdio::null()).stderr(Stdio::piped());
        let mut cargo = cargo.spawn().map_err(cannot_run)?;
        let messages = BufReader::new(cargo.stderr.take().expect("it is piped"));
        let lines = messages.lines().map_while(Result::ok);
        for line in lines.skip_while(|line| line.contains("Finished")) {
            eprintln!("{line}");
        }
        match cargo.wait().map_err(cannot_run)? {
            status if status.success() => Ok(()),
            status => Err(format!("the build has failed: {status}")),
        }
    }
}

/// The simulator, in `target/{target}`.
fn simulator(target: &str, profile: Profile) -> Build {
    let target = root().join("target").join(target);
    let mut cargo = cargo_build(&target);
    cargo.args(SIMULATOR).args(["--profile", profile.name()]);
    cargo.env_remove("RUSTFLAGS").env(
        "CARGO_ENCODED_RUSTFLAGS",
        flags(variable("CARGO_ENCODED_RUSTFLAGS"), variable("RUSTFLAGS")),
    );
    let program = target.join(profile.directory()).join("storm");
    Build { cargo, program }
}

/// The simulator that counts edges. It needs line tables to say where an edge is.
fn counting() -> Build {
    let mut build = simulator("edges", Profile::Sim);
    build.cargo.env("RUSTC_WORKSPACE_WRAPPER", count_edges());
    build
        .cargo
        .env("CARGO_PROFILE_SIM_DEBUG", "line-tables-only");
    build
}

/// The script that calls the compiler for the counting build.
fn count_edges() -> PathBuf {
    root().join("sim").join("launch").join("count-edges")
}

/// `cargo build` for this workspace, with the target directory `target`.
fn cargo_build(target: &Path) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    for (name, _) in std::env::vars_os() {
        if is_inherited(&name.to_string_lossy()) {
            command.env_remove(&name);
        }
    }
    command.args(["build", "--manifest-path"]);
    command.arg(root().join("Cargo.toml"));
    command.arg("--target-dir").arg(target);
    command
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Whether an outer cargo sets this variable for its children. `OUT_DIR` is set only for a package
/// with a build script, and `ring` is built again when it changes.
fn is_inherited(name: &str) -> bool {
    let is_kept = KEPT_VARIABLES.iter().any(|kept| name.starts_with(kept));
    name == "OUT_DIR" || name.starts_with("CARGO") && !is_kept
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

    fn args(build: &Build) -> String {
        let args = build.cargo.get_args().map(|arg| arg.to_string_lossy());
        args.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn simulator_has_its_own_folder() {
        let build = simulator("sim", Profile::Sim);
        assert!(args(&build).ends_with("target/sim -p storm --bin storm --profile sim"));
        assert!(build.program.ends_with("target/sim/sim/storm"));
    }

    #[test]
    fn simulator_is_optimized_unless_the_user_chooses_dev() {
        assert_eq!(Profile::parse(None), Ok(Profile::Sim));
        assert_eq!(Profile::parse(Some("dev")), Ok(Profile::Dev));
        assert!(Profile::parse(Some("debug")).is_err_and(|error| error.contains("`dev`")));

        let build = simulator("sim", Profile::Dev);
        assert!(args(&build).ends_with("--profile dev"));
        assert!(build.program.ends_with("target/sim/debug/storm"));
    }

    #[test]
    fn counting_build_has_its_own_folder_a_compiler_wrapper_and_line_tables() {
        let build = counting();
        assert!(args(&build).contains("target/edges "));
        assert!(build.program.ends_with("target/edges/sim/storm"));
        let value = |wanted: &str| {
            let mut variables = build.cargo.get_envs();
            variables.find(|(name, _)| *name == wanted)?.1
        };
        assert!(value("RUSTC_WORKSPACE_WRAPPER").is_some_and(|path| Path::new(path).is_file()));
        assert!(value("CARGO_PROFILE_SIM_DEBUG").is_some_and(|level| level == "line-tables-only"));
    }

    #[test]
    fn all_crates_of_the_node_but_two_are_instrumented_and_no_others() {
        let is_counted = |file: &str| {
            assert!(root().join(file).is_file(), "{file}");
            let mut compiler = Command::new(count_edges());
            let called = compiler.args(["echo", "--crate-name", "a", file, "-C", "opt-level=3"]);
            let output = called.output().expect("the script starts");
            let text = String::from_utf8(output.stdout).expect("echo prints its arguments");
            assert!(text.contains(file));
            text.contains("sancov-module")
        };
        let mut uncounted = Vec::new();
        let folders = |parent: &Path| {
            let entries = parent.read_dir().into_iter().flatten().flatten();
            entries.map(|entry| entry.path()).collect::<Vec<_>>()
        };
        let areas = folders(&root().join("node"));
        let crates = areas.iter().flat_map(|area| folders(area));
        for folder in crates.chain(areas.clone()) {
            let file = folder.join("src/lib.rs");
            let file = file.strip_prefix(root()).expect("it is below the root");
            if folder.join("Cargo.toml").is_file() && !is_counted(&file.to_string_lossy()) {
                uncounted.extend(folder.file_name().map(ToOwned::to_owned));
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
