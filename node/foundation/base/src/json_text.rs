//! Deserializes a large type from its JSON text, in one function that is not generic.
//!
//! A derived `Deserialize` is compiled again for each format and in each crate that reads the type:
//! for bytes, for `Value`, behind a tag or `flatten`, strict and tolerant. For a type with hundreds
//! of fields that takes minutes. Such a type implements `Deserialize` with [`deserialize`], which
//! only takes the value's text from the deserializer.

use crate::tolerant::{self, UnknownFields};
use serde::Serialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// The function that parses the JSON of a type.
pub type Parse<T> = fn(&[u8], UnknownFields) -> serde_json::Result<T>;

/// serde_json answers a newtype of this name with the text that it has read, as for `RawValue`.
/// Other deserializers see an ordinary newtype.
const RAW_VALUE_NAME: &str = "$serde_json::private::RawValue";

/// Reads one value as JSON text and parses it. The format must describe itself.
pub fn deserialize<'de, T, D: Deserializer<'de>>(from: D, parse: Parse<T>) -> Result<T, D::Error> {
    from.deserialize_newtype_struct(tolerant::IS_TOLERANT_NAME, AskTolerance(parse))
}

/// Memory that a value of a list or an object takes when it is decoded, besides its text, bytes.
pub const ITEM_BYTES: usize = 128;

/// The number of lists, objects and their values in a JSON text, about. Each takes far more memory
/// than its text.
pub fn count_items(text: &[u8]) -> usize {
    let (mut items, mut is_text, mut is_escaped) = (0, false, false);
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_text = !is_text,
            b'{' | b'[' | b',' if !is_text => items += 1,
            _ => {}
        }
    }
    items
}

/// The message of `error` without line and column, for a text that nobody has seen.
pub fn without_position(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    message.strip_suffix(&position).unwrap_or(&message).into()
}

/// Learns whether the deserializer is tolerant.
struct AskTolerance<T>(Parse<T>);

impl<'de, T> Visitor<'de> for AskTolerance<T> {
    type Value = T;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a newtype")
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        from.deserialize_newtype_struct(RAW_VALUE_NAME, AskText(self.0, UnknownFields::Ignore))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        from.deserialize_newtype_struct(RAW_VALUE_NAME, AskText(self.0, UnknownFields::Deny))
    }
}

/// Gets the text of the value and parses it.
struct AskText<T>(Parse<T>, UnknownFields);

impl<'de, T> Visitor<'de> for AskText<T> {
    type Value = T;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    /// The original text. An error has its line, counted from the start of the value.
    fn visit_map<A: MapAccess<'de>>(self, mut raw: A) -> Result<T, A::Error> {
        let (IgnoredAny, text): (_, String) = raw.next_entry()?.ok_or_else(no_text)?;
        (self.0)(text.as_bytes(), self.1).map_err(Error::custom)
    }

    /// There is no text, for example because serde has buffered the value behind a tag.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        let mut text = Vec::with_capacity(1024);
        from.deserialize_any(Writer(&mut text))?;
        (self.0)(&text, self.1).map_err(|error| Error::custom(without_position(&error)))
    }
}

fn no_text<E: Error>() -> E {
    E::custom("the deserializer has no text of the value")
}

/// Appends the value that it visits as JSON.
struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn scalar<E: Error>(self, value: &(impl Serialize + ?Sized)) -> Result<(), E> {
        serde_json::to_writer(self.0, value).map_err(E::custom)
    }

    /// Ends a list or an object, whose items each end with a comma.
    fn close(self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for Writer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Writer<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.scalar(&())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.scalar(&value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.scalar(&value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.scalar(&value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.scalar(&value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while values.next_element_seed(Writer(self.0))?.is_some() {
            self.0.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while pairs.next_key_seed(Writer(self.0))?.is_some() {
            self.0.push(b':');
            pairs.next_value_seed(Writer(self.0))?;
            self.0.push(b',');
        }
        self.close(b'}');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::{Value, json};

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        any: Value,
    }

    #[derive(Debug, PartialEq)]
    struct Large(Fields);

    impl<'de> Deserialize<'de> for Large {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            let parse: Parse<Fields> = |json, unknown| match unknown {
                UnknownFields::Deny => serde_json::from_slice(json),
                UnknownFields::Ignore => tolerant::from_json(json),
            };
            deserialize(from, parse).map(Large)
        }
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Strict {
            large: Large,
        },
        Tolerant {
            #[serde(deserialize_with = "tolerant::read")]
            large: Large,
        },
    }

    #[test]
    fn every_deserializer_gives_the_same_value() {
        let any =
            json!([null, true, -1, u64::MAX, 0.5, "a\",\n", ",", [], {}, {"a": [{}], "b": 1}]);
        let value = json!({ "any": any });
        let large = Large(Fields { any });
        let from_text: Large = serde_json::from_str(&value.to_string()).unwrap();
        assert_eq!(from_text, large);
        assert_eq!(Large::deserialize(&value).unwrap(), large);
        let tagged = json!({ "type": "Strict", "large": value });
        assert_eq!(
            Tagged::deserialize(tagged).unwrap(),
            Tagged::Strict { large }
        );
    }

    #[test]
    fn unknown_fields_are_ignored_only_when_tolerant() {
        let value = json!({ "any": 1, "new": 2 });
        assert!(Large::deserialize(&value).is_err());
        assert!(tolerant::from_json::<Large>(value.to_string().as_bytes()).is_ok());
        let tagged = |kind| Tagged::deserialize(json!({ "type": kind, "large": value }));
        assert!(tagged("Tolerant").is_ok());
        let error = tagged("Strict").unwrap_err().to_string();
        assert_eq!(error, "unknown field `new`, expected `any`");
    }

    #[test]
    fn errors_have_the_line_in_the_original_text() {
        let error = serde_json::from_str::<Large>("{\n\"any\": 1,\n\"ayn\": 2\n}").unwrap_err();
        assert_eq!((error.line(), error.column()), (3, 5), "{error}");
    }
}
