//! How permissions refer to the objects of a stack. Pure.
//!
//! A name does not tell its owner: `shop-test-db` may be `test-db` of the stack `shop`, or `db` of
//! `shop-test`. So the API looks the owner up, and checks permissions for the *qualified name*
//! `stack/OWNER/NAME`. No object has `/` in its name, so these never collide with plain names.

use crate::permissions::Kind;

const MARKER: &str = "stack/";

/// The name under which permissions for an object are checked.
pub fn qualified(stack: Option<&str>, name: &str) -> String {
    match stack {
        Some(stack) => format!("{MARKER}{stack}/{name}"),
        None => name.to_owned(),
    }
}

/// The stack and the name, or name prefix, of `stack/STACK` or `stack/STACK/NAME`.
pub fn split(qualified: &str) -> Option<(&str, &str)> {
    let rest = qualified.strip_prefix(MARKER)?;
    Some(rest.split_once('/').unwrap_or((rest, "")))
}

/// The stack that the `limit` of a grant names. `shop-` is version 0.1's spelling of `stack/shop`.
pub(crate) fn named_by(limit: &str) -> Option<&str> {
    let explicit = split(limit).map(|(stack, _)| stack);
    explicit.or_else(|| limit.strip_suffix('-'))
}

/// Whether a grant for objects of `kind` that is limited to `limit` includes `name`.
pub(crate) fn covers(kind: Kind, limit: &str, name: &[u8]) -> bool {
    let owned = str::from_utf8(name).ok().and_then(split);
    let Some((stack, name)) = owned.filter(|_| kind.can_belong_to_stack()) else {
        return name.starts_with(limit.as_bytes());
    };
    let prefix = split(limit).map_or(limit, |(_, prefix)| prefix);
    // A full name shares one object with another stack. Not so for a service, whose author could
    // put it into any stack.
    let is_shared = kind != Kind::Service && limit == name;
    limit.is_empty() || is_shared || named_by(limit) == Some(stack) && name.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_prefix_does_not_reach_into_another_stack() {
        for (limit, owners) in [
            ("", "none shop shop-test"),
            ("s", "none"),
            ("shop-", "none shop"),
            ("shop-test-", "none shop-test"),
            ("shop-test-db", "none"),
            ("stack/shop", "shop"),
            ("stack/shop/shop-web", ""),
            ("stack/shop-test/shop-test-d", "shop-test"),
        ] {
            let covered = [None, Some("shop"), Some("shop-test")]
                .into_iter()
                .filter(|owner| {
                    covers(
                        Kind::Service,
                        limit,
                        qualified(*owner, "shop-test-db").as_bytes(),
                    )
                })
                .map(|owner| owner.unwrap_or("none"));
            assert_eq!(Vec::from_iter(covered).join(" "), owners, "{limit}");
        }
        assert!(covers(Kind::Volume, "data", b"stack/shop/data"));
        assert!(covers(Kind::Key, "sta", b"stack/shop/data"));
    }
}
