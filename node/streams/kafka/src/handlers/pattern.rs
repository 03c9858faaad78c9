//! Regular expressions of clients. As in Kafka, they match whole names, in linear time.

use regex_lite::{Regex, RegexBuilder};
use stream::ErrorCode;
use stream::topics::{Refusal, refuse};

/// Size of a compiled expression. The time for one name grows with it.
const BYTES_MAX: usize = 128 << 10;

pub(super) struct Pattern(Regex);

impl Pattern {
    pub(super) fn new(text: &str) -> Result<Pattern, Refusal> {
        let build = |text: &str| RegexBuilder::new(text).size_limit(BYTES_MAX).build();
        // Alone first: `a)(b` would be valid within the parentheses.
        match build(text).and_then(|_| build(&format!("^(?:{text})$"))) {
            Ok(regex) => Ok(Pattern(regex)),
            Err(error) => refuse(
                ErrorCode::InvalidRegularExpression,
                format!("invalid regular expression {text}: {error}"),
            ),
        }
    }

    /// The values whose names match after `prefix`. Other requests run in between.
    pub(super) async fn select<T>(
        &self,
        values: Vec<T>,
        prefix: &str,
        name: fn(&T) -> &str,
    ) -> Vec<T> {
        let mut selected = Vec::new();
        for value in values {
            if name(&value)
                .strip_prefix(prefix)
                .is_some_and(|name| self.0.is_match(name))
            {
                selected.push(value);
            }
            tokio::task::yield_now().await;
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names_and_have_a_size_limit() {
        let Pattern(regex) = Pattern::new("a|b.*").unwrap();
        assert_eq!(
            ["a", "ab", "bc"].map(|name| regex.is_match(name)),
            [true, false, true]
        );
        assert!(Pattern::new("a)(b").is_err() && Pattern::new("(a{999}){999}").is_err());
    }
}
