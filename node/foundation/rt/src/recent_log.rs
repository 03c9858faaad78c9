//! The latest lines of the process's log, in memory, for `cluster diagnose`.
//!
//! The program adds the lines. In a simulation there are none.

use base::sync::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Memory for all lines.
const BYTES_MAX: usize = 256 << 10;
/// Longer lines are cut off.
const LINE_BYTES_MAX: usize = 2 << 10;
/// How join tokens, API keys, admin keys and recovery keys begin.
pub const CREDENTIAL_PREFIXES: [&str; 4] = ["swt-", "swk-", "swa-", "swr-"];

/// Copies share their lines.
#[derive(Clone, Default)]
pub struct RecentLog(Arc<Mutex<Lines>>);

#[derive(Default)]
struct Lines {
    /// The oldest first.
    kept: VecDeque<String>,
    bytes: usize,
}

impl RecentLog {
    /// Adds a line, and drops the oldest ones if there is no room. No code logs credentials, but a
    /// line may quote a request, so they are replaced.
    pub fn push(&self, line: &str) {
        let line = &line[..line.floor_char_boundary(LINE_BYTES_MAX)];
        let line = without_credentials(line.trim_end());
        let mut lines = lock(&self.0);
        lines.bytes += line.len();
        lines.kept.push_back(line);
        while lines.bytes > BYTES_MAX
            && let Some(oldest) = lines.kept.pop_front()
        {
            lines.bytes -= oldest.len();
        }
    }

    /// The oldest first.
    pub fn lines(&self) -> Vec<String> {
        lock(&self.0).kept.iter().cloned().collect()
    }
}

/// Replaces everything from the prefix of a credential to the next space or quote.
fn without_credentials(mut line: &str) -> String {
    let mut kept = String::with_capacity(line.len());
    let first = |line: &str| {
        let found = CREDENTIAL_PREFIXES.map(|prefix| Some(line.find(prefix)? + prefix.len()));
        found.into_iter().flatten().min()
    };
    while let Some(start) = first(line) {
        let (before, rest) = line.split_at(start);
        kept.extend([before, "(hidden)"]);
        line = &rest[rest.find([' ', '"']).unwrap_or(rest.len())..];
    }
    kept + line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_lines_are_kept() {
        let log = RecentLog::default();
        for number in 0..1_000 {
            log.push(&format!("{number} {}\n", "ä".repeat(LINE_BYTES_MAX)));
        }
        let lines = log.lines();
        assert!(lines.last().unwrap().starts_with("999 "));
        assert_eq!(lines.len(), BYTES_MAX / LINE_BYTES_MAX);
    }

    #[test]
    fn credentials_are_not_kept() {
        let log = RecentLog::default();
        log.push("key=\"swk-1-ab\" path=/swt-cd.e and swr-f\n");
        let expected = "key=\"swk-(hidden)\" path=/swt-(hidden) and swr-(hidden)";
        assert_eq!(log.lines(), [expected]);
    }
}
