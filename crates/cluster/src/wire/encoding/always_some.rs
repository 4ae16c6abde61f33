//! Encodes a required field as `Some`, because 0.8.0 requires the tag of an `Option` before it.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) fn serialize<T: Serialize, S: Serializer>(
    value: &T,
    output: S,
) -> Result<S::Ok, S::Error> {
    output.serialize_some(value)
}

pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    input: D,
) -> Result<T, D::Error> {
    Option::deserialize(input)?.ok_or_else(|| D::Error::custom("missing value"))
}
