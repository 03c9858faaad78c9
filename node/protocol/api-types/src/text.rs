//! Bytes in JSON: as text if they are UTF-8 (`key`, `value`), otherwise in base64 (`key_base64`,
//! `value_base64`). Exactly one of the two fields is present.

use base::error::{Code, Error};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

/// Bytes as text if they are UTF-8, else as base64: (`text`, `base64`).
pub fn to_text(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

/// The bytes of the fields `name` and `name_base64`, of which at most one may be set.
pub fn from_text(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Error> {
    match (text, base64) {
        (Some(text), None) => Ok(Some(Bytes::from(text))),
        (None, Some(base64)) => match STANDARD.decode(&base64) {
            Ok(bytes) => Ok(Some(Bytes::from(bytes))),
            Err(error) => Err(invalid(format!(
                "`{name}_base64` is not valid base64: {error}"
            ))),
        },
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(invalid(format!(
            "use `{name}` or `{name}_base64`, but not both"
        ))),
    }
}

fn invalid(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_survive_as_text_or_base64() {
        for bytes in [&b"plain"[..], b"", b"\xff\x00\x01", "h\u{e9}".as_bytes()] {
            let (text, base64) = to_text(bytes);
            assert!(text.is_some() != base64.is_some());
            assert_eq!(from_text("key", text, base64).unwrap().unwrap(), bytes);
        }
        let both = from_text("key", Some(String::new()), Some(String::new()));
        assert_eq!(both.unwrap_err().code, Code::InvalidArgument);
        let broken = from_text("key", None, Some("%%".to_owned()));
        assert_eq!(broken.unwrap_err().code, Code::InvalidArgument);
    }
}
