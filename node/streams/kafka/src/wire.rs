//! Encoding of values, and the macro that derives a message's code from its list of fields.
//!
//! From a certain version on, a message is *flexible*: lengths are short, and each structure ends
//! with tagged fields. Unknown tagged fields are skipped; Seaworthy writes none.
//!
//! Reading is bounded: memory is allocated only for bytes that have arrived, whatever length a
//! request claims, and only for a limited number of items.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use stream::topics::TopicId;

/// A request that cannot be read. The connection is closed, as Kafka does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed request: {0}")]
pub struct Malformed(pub &'static str);

const TRUNCATED: Malformed = Malformed("it is truncated");

/// A request with more items than its reader allows. It gets a [`Wire::refusal`].
pub const TOO_MANY_ITEMS: Malformed = Malformed("it has too many items: send fewer at a time");

/// Longest text in a request, bytes. Texts come back in answers, some with an addition, and old
/// versions can write only 32,767 bytes.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Longest answer, bytes. No request that makes sense has a longer one.
pub const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Reads the values of one message.
#[derive(Debug)]
pub struct Reader {
    bytes: Bytes,
    pub version: i16,
    pub is_flexible: bool,
    /// Values of arrays that may still be read.
    pub items_left: usize,
}

impl Reader {
    pub fn new(bytes: Bytes, version: i16, is_flexible: bool) -> Self {
        Reader {
            bytes,
            version,
            is_flexible,
            items_left: usize::MAX,
        }
    }

    /// Bytes that were not read yet.
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if length <= self.bytes.len() {
            Ok(self.bytes.split_to(length))
        } else {
            Err(TRUNCATED)
        }
    }

    fn varint(&mut self) -> Result<u32, Malformed> {
        let mut value = 0_u32;
        for shift in (0..32).step_by(7) {
            let byte = self.bytes.try_get_u8().map_err(|_| TRUNCATED)?;
            value |= u32::from(byte & 0x7f).wrapping_shl(shift);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed("a number has too many bytes"))
    }

    /// A length; `None` for null.
    fn length(&mut self, is_short: bool) -> Result<Option<usize>, Malformed> {
        if self.is_flexible {
            return Ok((self.varint()? as usize).checked_sub(1));
        }
        let length = if is_short {
            i32::from(i16::read(self)?)
        } else {
            i32::read(self)?
        };
        match length {
            -1 => Ok(None),
            _ => usize::try_from(length)
                .map(Some)
                .map_err(|_| Malformed("a length is negative")),
        }
    }

    /// Skips the tagged fields at the end of a structure.
    pub fn skip_tags(&mut self) -> Result<(), Malformed> {
        if self.is_flexible {
            for _ in 0..self.varint()? {
                self.varint()?;
                let length = self.varint()? as usize;
                self.take(length)?;
            }
        }
        Ok(())
    }
}

/// Writes the values of one message.
#[derive(Debug)]
pub struct Writer {
    pub bytes: BytesMut,
    pub version: i16,
    pub is_flexible: bool,
}

impl Writer {
    pub fn new(version: i16, is_flexible: bool) -> Self {
        Writer {
            bytes: BytesMut::new(),
            version,
            is_flexible,
        }
    }

    fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.put_u8(value as u8);
    }

    fn length(&mut self, length: Option<usize>, is_short: bool) {
        let length = length.map(|length| i32::try_from(length).expect("answers are below 2 GiB"));
        if self.is_flexible {
            self.varint(length.map_or(0, |length| length.cast_unsigned() + 1));
        } else if is_short {
            let length = length.map_or(-1, |length| {
                i16::try_from(length).expect("texts of requests have a limit, and ours are short")
            });
            self.bytes.put_i16(length);
        } else {
            self.bytes.put_i32(length.unwrap_or(-1));
        }
    }

    /// Writes that a structure has no tagged fields.
    pub fn no_tags(&mut self) {
        if self.is_flexible {
            self.bytes.put_u8(0);
        }
    }
}

/// A value of a message.
pub trait Wire: Sized {
    fn read(from: &mut Reader) -> Result<Self, Malformed>;
    fn write(&self, to: &mut Writer);

    /// Sets the field `throttle_time_ms`, if there is one.
    fn set_throttle_time(&mut self, _ms: i32) {}

    /// Changes each name of a topic, a group or a transaction in it. `is_name` says whether the
    /// field that holds this value is one.
    fn rename(&mut self, _is_name: bool, _change: &dyn Fn(&mut String)) {}

    /// The first error code in it; 0 if there is none.
    fn error_code(&self) -> i16 {
        0
    }

    /// An answer that refuses its whole request: it has the error wherever one fits, and one value
    /// in each array. None for a value that has no errors.
    fn refusal(_code: i16, _why: &str) -> Option<Self> {
        None
    }

    /// Writes the value as one of an array, unless the message is too long already. Nobody gets
    /// such a message.
    fn write_element(&self, to: &mut Writer) {
        if to.bytes.len() <= RESPONSE_BYTES_MAX {
            self.write(to);
        }
    }
}

macro_rules! number {
    ($($type:ty, $get:ident, $put:ident;)*) => {$(
        impl Wire for $type {
            fn read(from: &mut Reader) -> Result<Self, Malformed> {
                from.bytes.$get().map_err(|_| TRUNCATED)
            }

            fn write(&self, to: &mut Writer) {
                to.bytes.$put(*self);
            }
        }
    )*};
}

number! {
    i8, try_get_i8, put_i8;
    i16, try_get_i16, put_i16;
    i32, try_get_i32, put_i32;
    i64, try_get_i64, put_i64;
}

impl Wire for TopicId {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.bytes
            .try_get_u128()
            .map(TopicId)
            .map_err(|_| TRUNCATED)
    }

    fn write(&self, to: &mut Writer) {
        to.bytes.put_u128(self.0);
    }
}

impl Wire for bool {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Ok(i8::read(from)? != 0)
    }

    fn write(&self, to: &mut Writer) {
        i8::from(*self).write(to);
    }
}

impl Wire for Option<String> {
    fn rename(&mut self, is_name: bool, change: &dyn Fn(&mut String)) {
        if let Some(value) = self {
            value.rename(is_name, change);
        }
    }

    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let Some(length) = from.length(true)? else {
            return Ok(None);
        };
        if length > TEXT_BYTES_MAX {
            return Err(Malformed("a string is too long"));
        }
        let bytes = from.take(length)?;
        let text = std::str::from_utf8(&bytes).map_err(|_| Malformed("a string is not UTF-8"))?;
        Ok(Some(text.to_owned()))
    }

    fn write(&self, to: &mut Writer) {
        to.length(self.as_ref().map(String::len), true);
        to.bytes.put_slice(self.as_deref().unwrap_or("").as_bytes());
    }
}

impl Wire for String {
    fn rename(&mut self, is_name: bool, change: &dyn Fn(&mut String)) {
        // An empty name is absent or invalid, and stays so.
        if is_name && !self.is_empty() {
            change(self);
        }
    }

    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Option::read(from)?.ok_or(Malformed("a string is null"))
    }

    fn write(&self, to: &mut Writer) {
        to.length(Some(self.len()), true);
        to.bytes.put_slice(self.as_bytes());
    }
}

impl Wire for Option<Bytes> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        match from.length(false)? {
            Some(length) => from.take(length).map(Some),
            None => Ok(None),
        }
    }

    fn write(&self, to: &mut Writer) {
        to.length(self.as_ref().map(Bytes::len), false);
        to.bytes.put_slice(self.as_deref().unwrap_or_default());
    }
}

impl Wire for Bytes {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Option::read(from)?.ok_or(Malformed("bytes are null"))
    }

    fn write(&self, to: &mut Writer) {
        to.length(Some(self.len()), false);
        to.bytes.put_slice(self);
    }
}

impl<T: Wire> Wire for Option<Vec<T>> {
    fn rename(&mut self, is_name: bool, change: &dyn Fn(&mut String)) {
        if let Some(value) = self {
            value.rename(is_name, change);
        }
    }

    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let Some(length) = from.length(false)? else {
            return Ok(None);
        };
        // Every value takes at least one byte.
        if length > from.remaining() {
            return Err(TRUNCATED);
        }
        from.items_left = from.items_left.checked_sub(length).ok_or(TOO_MANY_ITEMS)?;
        // Most arrays have one value. A long one gets memory only for values that are there.
        let mut values = Vec::with_capacity(length.min(4));
        for _ in 0..length {
            values.push(T::read(from)?);
        }
        Ok(Some(values))
    }

    fn write(&self, to: &mut Writer) {
        to.length(self.as_ref().map(Vec::len), false);
        for value in self.iter().flatten() {
            value.write_element(to);
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn rename(&mut self, is_name: bool, change: &dyn Fn(&mut String)) {
        for value in self {
            value.rename(is_name, change);
        }
    }

    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Option::read(from)?.ok_or(Malformed("an array is null"))
    }

    fn write(&self, to: &mut Writer) {
        to.length(Some(self.len()), false);
        for value in self {
            value.write_element(to);
        }
    }

    fn error_code(&self) -> i16 {
        let mut codes = self.iter().map(T::error_code);
        codes.find(|code| *code != 0).unwrap_or(0)
    }

    fn refusal(code: i16, why: &str) -> Option<Self> {
        T::refusal(code, why).map(|item| vec![item])
    }
}

/// Defines structures of messages. A field may have the versions in which it exists, and the value
/// that it has in others: `leader_epoch: i32 [7..] = -1`.
macro_rules! messages {
    ($(
        $(#[$about:meta])*
        $name:ident {
            $($(#[$note:meta])* $field:ident: $type:ty $([$versions:expr])? $(= $default:expr)?),* $(,)?
        }
    )*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $($(#[$note])* pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                $name {
                    $($field: $crate::wire::messages!(@default $($default)?),)*
                }
            }
        }

        impl $crate::wire::Wire for $name {
            fn read(
                from: &mut $crate::wire::Reader,
            ) -> Result<Self, $crate::wire::Malformed> {
                #[allow(unused_mut, reason = "some messages have no fields")]
                let mut message = $name::default();
                $(if $crate::wire::messages!(@exists from.version $(, $versions)?) {
                    message.$field = $crate::wire::Wire::read(from)?;
                })*
                from.skip_tags()?;
                Ok(message)
            }

            fn write(&self, to: &mut $crate::wire::Writer) {
                $(if $crate::wire::messages!(@exists to.version $(, $versions)?) {
                    $crate::wire::Wire::write(&self.$field, to);
                })*
                to.no_tags();
            }

            fn rename(&mut self, _: bool, _change: &dyn Fn(&mut String)) {
                $(
                    let is_name = $crate::wire::messages!(@is_name $name $field, self);
                    $crate::wire::Wire::rename(&mut self.$field, is_name, _change);
                )*
            }

            fn set_throttle_time(&mut self, _ms: i32) {
                $($crate::wire::messages!(@throttle $field, self.$field, _ms);)*
            }

            fn error_code(&self) -> i16 {
                $(if let code @ (..=-1 | 1..) = $crate::wire::messages!(@code $field, self.$field) {
                    return code;
                })*
                0
            }

            #[allow(clippy::unnecessary_literal_unwrap, reason = "it depends on the field")]
            fn refusal(_code: i16, _why: &str) -> Option<Self> {
                let refusal = $name {
                    $($field: $crate::wire::messages!(@refusal $field, _code, _why)
                        .unwrap_or_else(|| $crate::wire::messages!(@default $($default)?)),)*
                };
                (refusal.error_code() != 0).then_some(refusal)
            }
        }

        #[cfg(test)]
        impl $crate::tests::sample::Sample for $name {
            fn sample(numbers: &mut $crate::tests::sample::Numbers) -> Self {
                $name {
                    $($field: $crate::tests::sample::Sample::sample(numbers),)*
                }
            }
        }
    )*};
    // Resource type 2 is a topic.
    (@is_name $message:ident resource_name, $this:expr) => { $this.resource_type == 2 };
    (@is_name ConfigChange name, $this:expr) => { false };
    (@is_name ConfigSynonym name, $this:expr) => { false };
    (@is_name ConfigValue name, $this:expr) => { false };
    (@is_name CreatedConfig name, $this:expr) => { false };
    (@is_name DescribedConfig name, $this:expr) => { false };
    (@is_name JoinGroupProtocol name, $this:expr) => { false };
    (@is_name $message:ident name, $this:expr) => { true };
    (@is_name $message:ident topic, $this:expr) => { true };
    (@is_name $message:ident topic_name, $this:expr) => { true };
    (@is_name $message:ident topic_names, $this:expr) => { true };
    (@is_name $message:ident subscribed_topic_names, $this:expr) => { true };
    (@is_name $message:ident group_id, $this:expr) => { true };
    (@is_name $message:ident group_ids, $this:expr) => { true };
    (@is_name $message:ident groups, $this:expr) => { true };
    (@is_name $message:ident groups_names, $this:expr) => { true };
    (@is_name $message:ident key, $this:expr) => { true };
    (@is_name $message:ident coordinator_keys, $this:expr) => { true };
    (@is_name $message:ident transactional_id, $this:expr) => { true };
    (@is_name $message:ident transactional_ids, $this:expr) => { true };
    (@is_name $message:ident v3_and_below_transactional_id, $this:expr) => { true };
    (@is_name $message:ident $other:ident, $this:expr) => { false };
    (@throttle throttle_time_ms, $place:expr, $ms:expr) => { $place = $ms };
    (@throttle $other:ident, $place:expr, $ms:expr) => {};
    (@code error_code, $value:expr) => { $value };
    (@code partition_error_code, $value:expr) => { $value };
    (@code $other:ident, $value:expr) => { $crate::wire::Wire::error_code(&$value) };
    (@refusal error_code, $code:expr, $why:expr) => { Some($code) };
    (@refusal partition_error_code, $code:expr, $why:expr) => { Some($code) };
    (@refusal error_message, $code:expr, $why:expr) => { Some(Some($why.to_owned())) };
    (@refusal $other:ident, $code:expr, $why:expr) => { $crate::wire::Wire::refusal($code, $why) };
    (@default $default:expr) => { $default };
    (@default) => { Default::default() };
    (@exists $version:expr, $versions:expr) => { ($versions).contains(&$version) };
    (@exists $version:expr) => { true };
}

pub(crate) use messages;
