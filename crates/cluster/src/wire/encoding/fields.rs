//! A bincode wrapper that allows a struct to omit its trailing fields. bincode treats missing
//! fields as an error. This wrapper reports the end of the sequence instead, so serde uses each
//! missing field's `#[serde(default)]` and rejects the record if a field has no default.
//!
//! This applies to the record's struct and to a struct in its last field. Values inside a list, an
//! option or an enum may be followed by other data, so they must be complete.

use std::cell::Cell;
use std::fmt;

use bincode::config::Config;
use bincode::de::read::Reader;
use bincode::error::DecodeError;
use bincode::serde::OwnedSerdeDecoder;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, SeqAccess, Visitor};

/// Forwards all types except structs to bincode unchanged.
macro_rules! forward_to_inner {
    ($($method:ident($($name:ident: $type:ty),*))+) => {
        $(fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method($($name,)* visitor)
        })+
    };
}

/// Decodes the value at the start of `bytes`.
pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    config: impl Config,
) -> Result<T, DecodeError> {
    let rest = Cell::new(bytes);
    let mut decoder = OwnedSerdeDecoder::from_reader(SharedReader(&rest), config);
    T::deserialize(OptionalTail { inner: decoder.as_deserializer(), rest: &rest })
}

/// The unread input. It is shared so that the wrapper can see when bincode has consumed all of it.
struct SharedReader<'a>(&'a Cell<&'a [u8]>);

impl Reader for SharedReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        let rest = self.0.get();
        let Some((head, tail)) = rest.split_at_checked(bytes.len()) else {
            return Err(DecodeError::UnexpectedEnd { additional: bytes.len() - rest.len() });
        };
        bytes.copy_from_slice(head);
        self.0.set(tail);
        Ok(())
    }

    fn peek_read(&mut self, length: usize) -> Option<&[u8]> {
        self.0.get().get(..length)
    }

    fn consume(&mut self, length: usize) {
        self.0.set(self.0.get().get(length..).unwrap_or_default());
    }
}

/// Wraps a deserializer, visitor, sequence or seed together with the unread input.
struct OptionalTail<'a, T> {
    inner: T,
    rest: &'a Cell<&'a [u8]>,
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for OptionalTail<'_, D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let visitor = OptionalTail { inner: visitor, rest: self.rest };
        self.inner.deserialize_struct(name, fields, visitor)
    }

    forward_to_inner! {
        deserialize_any() deserialize_bool() deserialize_i8() deserialize_i16() deserialize_i32()
        deserialize_i64() deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_f32() deserialize_f64() deserialize_char() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf() deserialize_option() deserialize_unit()
        deserialize_seq() deserialize_map() deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for OptionalTail<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(OptionalTail { inner: fields, rest: self.rest })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for OptionalTail<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        // The sender has omitted the trailing fields. Ending the sequence makes serde use their
        // defaults.
        if self.rest.get().is_empty() {
            return Ok(None);
        }
        self.inner.next_element_seed(OptionalTail { inner: seed, rest: self.rest })
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for OptionalTail<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, field: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(OptionalTail { inner: field, rest: self.rest })
    }
}
