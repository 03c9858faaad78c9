//! The names, ids and settings of topics.

mod settings;

pub use settings::*;

use crate::ErrorCode;

const NAME_BYTES_MAX: usize = 249;

/// The id of a topic in Kafka's protocol. A later topic of the same name has another one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicId(pub u128);

impl TopicId {
    /// In a message that has the name instead.
    pub const NONE: TopicId = TopicId(0);

    /// The id of the topic that the entry `created` has created. It has a hash (FNV-1a) of the
    /// name: after a failover, clients bring ids to a cluster in which that entry created another
    /// topic.
    pub fn new(name: &str, created: u64) -> TopicId {
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        // Tools write ids in Base64. Without the first bit, none begins with a hyphen.
        TopicId(u128::from(hash >> 1) << 64 | u128::from(created))
    }

    /// Index of the entry that has created the topic.
    pub fn created(self) -> u64 {
        self.0 as u64
    }
}

impl std::fmt::Debug for TopicId {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut text = format!("{:032x}", self.0);
        for at in [20, 16, 12, 8] {
            text.insert(at, '-');
        }
        out.write_str(&text)
    }
}

/// A refusal with the reason for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub message: String,
}

pub fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal {
        code,
        message: message.into(),
    })
}

/// The prefix `_stack.STACK.SERVICE.` of a topic, group or transactional id of a built-in service.
pub fn namespace_of(name: &str) -> Option<&str> {
    let (end, _) = name.match_indices('.').nth(2)?;
    name.starts_with("_stack.").then(|| &name[..=end])
}

/// The stack that owns a topic, group or transactional id.
pub fn stack_of(name: &str) -> Option<&str> {
    let (stack, _) = name.strip_prefix("_stack.")?.split_once('.')?;
    Some(stack)
}

/// Whether a stack would hold more of a limit than stays free, after it has got `added`
/// more. `own` has the amounts of its objects, and `total` the sum of everybody's.
pub(crate) fn exceeds_share(
    own: impl Iterator<Item = usize>,
    added: usize,
    total: usize,
    limit: usize,
) -> bool {
    let free = limit.saturating_sub(total + added);
    // Otherwise nobody can hold more than is free, and `own` need not be read.
    free < total + added && own.sum::<usize>() + added > free
}

/// The entries of `map` that belong to the same stack as `name`. None if that has no stack.
pub(crate) fn of_same_stack<'a, T>(
    map: &'a std::collections::BTreeMap<String, T>,
    name: &str,
) -> Option<impl Iterator<Item = (&'a String, &'a T)> + use<'a, T>> {
    let stack = stack_of(name)?;
    Some(map.range(format!("_stack.{stack}.")..format!("_stack.{stack}/")))
}

/// Checks a name by Kafka's rules.
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let valid = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name != "."
        && name != ".."
        && name.bytes().all(plain);
    if valid {
        Ok(())
    } else {
        refuse(
            ErrorCode::InvalidTopic,
            format!(
                "invalid topic name: use 1 to {NAME_BYTES_MAX} letters, digits, dots, underscores \
                 and hyphens"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_the_rules_of_kafka() {
        for name in ["a", "a.b-c_9", &"x".repeat(249)] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", ".", "..", "a/b", "\u{e4}", &"x".repeat(250)] {
            assert_eq!(check_name(name).unwrap_err().code, ErrorCode::InvalidTopic);
        }
    }

    #[test]
    fn an_id_depends_on_the_name_and_on_the_creation() {
        let id = TopicId::new("a", 7);
        assert_eq!(format!("{id:?}"), "57b1ee26-4300-f646-0000-000000000007");
        assert_eq!(id.created(), 7);
        assert_ne!(id, TopicId::new("b", 7));
    }
}
