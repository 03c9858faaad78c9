//! References to images that were uploaded to the cluster: `seaworthy.local/STACK/NAME@DIGEST`.

pub const PREFIX: &str = "seaworthy.local/";

/// The stack that owns `image`; `None` for an image from elsewhere.
pub fn stack_of(image: &str) -> Option<&str> {
    Some(image.strip_prefix(PREFIX)?.split_once('/')?.0)
}

/// What the versions of an image have in common.
pub fn repository(image: &str) -> &str {
    image.split('@').next().unwrap_or(image)
}

pub fn is_valid(image: &str) -> bool {
    let is_name = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        (1..=128).contains(&name.len()) && name.bytes().all(is_allowed)
    };
    let parts = image
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split_once("@sha256:"));
    parts.is_some_and(|(path, hex)| {
        path.split_once('/')
            .is_some_and(|(stack, name)| is_name(stack) && is_name(name))
            && hex.len() == 64
            && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}
