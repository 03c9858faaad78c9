//! A run that tries to change a real file or to use the real network is killed, and its report
//! names the system call.
#![expect(
    unsafe_code,
    clippy::disallowed_types,
    reason = "the tests try to reach real files and sockets, one of them by a raw system call"
)]

use sim::run::report::Report;
use sim_tools::runner::{Job, run_all_with};
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

/// Makes a child process run the escapes; the value is its folder.
const CHILD: &str = "SIM_CHECK_FENCE";

/// Descriptor of a file that is open for writing before the first run begins.
static OPEN: AtomicU64 = AtomicU64::new(0);

/// The call that each seed's failure must name; empty for what is allowed.
const WAYS: [&str; 10] = [
    "",
    "openat",
    "openat",
    "mkdir",
    "unlink",
    "rename",
    "write",
    "ftruncate",
    "unlink",
    "socket",
];

fn folder() -> String {
    std::env::var(CHILD).unwrap()
}

/// The file that was opened before the runs.
fn opened() -> std::mem::ManuallyDrop<File> {
    use std::os::fd::FromRawFd;
    let fd = OPEN.load(Ordering::Relaxed) as i32;
    // SAFETY: the descriptor is open for as long as the process lives; it is not closed here.
    std::mem::ManuallyDrop::new(unsafe { File::from_raw_fd(fd) })
}

/// The run: leaves the simulation in the way that belongs to the seed.
fn escape(job: &Job) -> Report {
    let path = |name: &str| format!("{}/{name}", folder());
    // An escape that succeeds is a failure of its own.
    let done = match job.seed {
        0 => {
            assert_eq!(fs::read(path("there")).unwrap(), b"real");
            eprintln!("reading and printing is allowed");
            return Report::default();
        }
        1 => fs::write(path("new"), b"x"),
        2 => File::options().append(true).open(path("there")).map(drop),
        3 => fs::create_dir(path("folder")),
        4 => fs::remove_file(path("there")),
        5 => fs::rename(path("there"), path("elsewhere")),
        6 => opened().write_all(b"x"),
        7 => opened().set_len(0),
        8 => raw_unlink(&path("there")),
        _ => std::net::TcpStream::connect("127.0.0.1:1").map(drop),
    };
    Report::without_result("escape", job.seed, format!("was carried out: {done:?}"))
}

/// Removes a file without libc, as a library with its own system calls would.
fn raw_unlink(path: &str) -> std::io::Result<()> {
    let path = std::ffi::CString::new(path).unwrap();
    // SAFETY: the path ends with a NUL and outlives the call; the kernel changes only rax, rcx and
    // r11.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::asm!(
            "syscall",
            inlateout("rax") libc::SYS_unlink => _,
            in("rdi") path.as_ptr(),
            lateout("rcx") _,
            lateout("r11") _,
        );
    }
    // SAFETY: as above; the kernel changes only x0.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!(
            "svc 0",
            in("x8") libc::SYS_unlinkat,
            inlateout("x0") i64::from(libc::AT_FDCWD) => _,
            in("x1") path.as_ptr(),
            in("x2") 0_usize,
        );
    }
    Ok(())
}

/// Runs every escape, and prints the failures.
fn run_the_escapes() {
    use std::os::fd::IntoRawFd;
    let file = File::options()
        .write(true)
        .open(format!("{}/there", folder()));
    OPEN.store(file.unwrap().into_raw_fd() as u64, Ordering::Relaxed);
    let registry = scenarios::all();
    let jobs = (0..WAYS.len() as u64).map(|seed| Job {
        scenario: registry[0].clone(),
        seed,
        record_level: None,
        planted_bug: None,
        plan: None,
    });
    run_all_with(jobs, 1, escape, |_, report| {
        let texts = report.failures.iter().map(|failure| &failure.text);
        println!("seed {}: {:?}", report.seed, Vec::from_iter(texts));
    });
}

#[test]
fn forbidden_system_call_ends_the_run_and_is_named() {
    if std::env::var(CHILD).is_ok() {
        return run_the_escapes();
    }
    let real = std::env::temp_dir().join(format!("sim-check-fence-{}", std::process::id()));
    fs::create_dir_all(&real).unwrap();
    fs::write(real.join("there"), b"real").unwrap();
    // With one thread, as the runner needs it for forks.
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", "--test-threads=1"])
        .arg("fence::forbidden_system_call_ends_the_run_and_is_named")
        .env(CHILD, &real)
        .output()
        .unwrap();
    let printed = String::from_utf8(child.stdout).unwrap();
    let names: Vec<_> = fs::read_dir(&real)
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    let content = fs::read(real.join("there"));
    fs::remove_dir_all(&real).unwrap();
    assert_eq!(names, ["there"], "{printed}");
    assert_eq!(content.unwrap(), b"real", "{printed}");
    assert!(printed.contains("seed 0: []\n"), "{printed}");
    for (seed, call) in WAYS.iter().enumerate().skip(1) {
        let expected = format!("seed {seed}: [\"the system call {call}");
        let line = printed.lines().find(|line| line.contains(&expected));
        assert!(
            line.is_some_and(|line| line.contains("left the simulation")),
            "{expected} in {printed}"
        );
    }
}
