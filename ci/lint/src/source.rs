//! Removes comments and literals from Rust code, so that rules for code do not match text.
//!
//! This is a scanner, not a parser. It handles line comments and nested block comments, strings,
//! raw strings, byte strings, and character literals (as opposed to lifetimes). Removed characters
//! become spaces, so that lines and columns stay the same.

/// State of the scanner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Code,
    LineComment,
    /// Nesting depth.
    BlockComment(usize),
    Text,
    /// Number of `#` in the delimiter.
    RawText(usize),
}

/// Replaces comments and literals in `text` with spaces.
pub fn code_only(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut out = String::with_capacity(text.len());
    let mut inside = State::Code;
    let mut at = 0;
    while at < chars.len() {
        let (next, taken) = step(&chars, at, inside);
        let keep = inside == State::Code && next == State::Code && taken == 1;
        for &character in &chars[at..at + taken] {
            out.push(if keep || character == '\n' {
                character
            } else {
                ' '
            });
        }
        inside = next;
        at += taken;
    }
    out
}

/// Returns the state after the characters at `at`, and their number.
fn step(chars: &[char], at: usize, inside: State) -> (State, usize) {
    let here = chars[at];
    let next = chars.get(at + 1).copied().unwrap_or('\0');
    match inside {
        State::Code => code(chars, at),
        State::LineComment if here == '\n' => (State::Code, 1),
        State::BlockComment(depth) if here == '*' && next == '/' => match depth {
            1 => (State::Code, 2),
            _ => (State::BlockComment(depth - 1), 2),
        },
        State::BlockComment(depth) if here == '/' && next == '*' => {
            (State::BlockComment(depth + 1), 2)
        }
        State::Text if here == '\\' && next != '\0' => (State::Text, 2),
        State::Text if here == '"' => (State::Code, 1),
        State::RawText(hashes) if here == '"' && hashes_at(chars, at + 1) >= hashes => {
            (State::Code, 1 + hashes)
        }
        still => (still, 1),
    }
}

fn code(chars: &[char], at: usize) -> (State, usize) {
    let next = chars.get(at + 1).copied().unwrap_or('\0');
    match chars[at] {
        '/' if next == '/' => (State::LineComment, 2),
        '/' if next == '*' => (State::BlockComment(1), 2),
        '"' => (State::Text, 1),
        'r' if !after_word(chars, at) => {
            let hashes = hashes_at(chars, at + 1);
            match chars.get(at + 1 + hashes) {
                Some('"') => (State::RawText(hashes), 2 + hashes),
                _ => (State::Code, 1),
            }
        }
        '\'' if next == '\\' => {
            let end = chars
                .get(at + 3..)
                .unwrap_or_default()
                .iter()
                .position(|&character| character == '\'');
            (State::Code, end.map_or(1, |end| end + 4))
        }
        '\'' if chars.get(at + 2) == Some(&'\'') => (State::Code, 3),
        _ => (State::Code, 1),
    }
}

/// Whether the character before `at` belongs to the same word, so that `r` does not start a raw
/// string (`br` may).
fn after_word(chars: &[char], at: usize) -> bool {
    let part = |character: &char| character.is_alphanumeric() || *character == '_';
    match at.checked_sub(1).and_then(|before| chars.get(before)) {
        Some('b') => at >= 2 && part(&chars[at - 2]),
        Some(before) => part(before),
        None => false,
    }
}

/// The number of `#` from `at` on.
fn hashes_at(chars: &[char], at: usize) -> usize {
    let rest = chars.get(at..).unwrap_or_default();
    rest.iter()
        .take_while(|&&character| character == '#')
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_become_spaces() {
        let text = "a // b\nc /* d /* e */ f */ g \"h // \\\" i\" j\nr#\"k\"l\"# m 'n' '\\'' 'o: p";
        let code = code_only(text);
        assert_eq!(code.chars().count(), text.chars().count());
        assert_eq!(code.lines().count(), 3);
        let words: Vec<&str> = code.split_whitespace().collect();
        assert_eq!(words, ["a", "c", "g", "j", "m", "'o:", "p"]);
    }

    #[test]
    fn word_ending_in_r_starts_no_raw_string() {
        assert_eq!(code_only("for\"x\" y").trim_end(), "for    y");
        assert_eq!(code_only("br\"x\" y").trim_start_matches('b').trim(), "y");
    }

    #[test]
    fn incomplete_code_does_not_panic() {
        for text in ["\"", "'", "'\\", "'\\x", "r#", "/*", "b\"\\"] {
            assert_eq!(code_only(text).chars().count(), text.chars().count());
        }
    }
}
