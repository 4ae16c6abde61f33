//! Keys that accept `auto` in place of a value.

use super::*;

/// A written value, or `auto`, which leaves the choice to tidegate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(crate) enum OrAuto<T> {
    #[default]
    #[serde(rename = "auto")]
    Auto,
    #[serde(untagged)]
    Value(T),
}

impl<T> OrAuto<T> {
    pub(crate) fn is_auto(&self) -> bool {
        matches!(self, OrAuto::Auto)
    }

    /// The written value, or `None` for `auto`.
    pub(crate) fn value(&self) -> Option<&T> {
        match self {
            OrAuto::Auto => None,
            OrAuto::Value(value) => Some(value),
        }
    }
}
