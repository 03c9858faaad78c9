//! Replays the corpus.
#![expect(clippy::disallowed_methods, reason = "files of the repository")]

use std::sync::atomic::{AtomicBool, Ordering};

/// A panic in a task of a node does not reach its caller.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Each target must accept a seed, and refuse nonsense. Otherwise it tests only its first line.
#[test]
fn every_target_passes_its_seeds() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::SeqCst);
        usual(panic);
    }));
    for (name, run) in fuzz::TARGETS {
        let dir = format!("{}/seeds/{name}", env!("CARGO_MANIFEST_DIR"));
        let mut is_accepted = false;
        for seed in std::fs::read_dir(dir).unwrap() {
            let path = seed.unwrap().path();
            is_accepted |= run(&std::fs::read(&path).unwrap());
            assert!(!HAS_PANICKED.load(Ordering::SeqCst), "{}", path.display());
        }
        assert!(is_accepted && !run(b"\x01\xff\xff\xff"), "{name}");
    }
}
