//! Keys that accept `auto` in place of a value.

use serde_json::Value;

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

/// Replaces `auto` in the JSON of an upstream, rule or route with the values that releases before
/// 0.6.0 use for an omitted key. The digest depends on these values.
pub(crate) fn replace_auto(section: &mut Value) {
    let released_defaults: [(&str, Value); 4] = [
        ("/connect_attempts", 3.into()),
        ("/panic_threshold", "0".into()),
        ("/outlier/failures", 5.into()),
        ("/health_check/timeout", to_json(&Scalar(Duration::from_secs(1)))),
    ];
    for (path, default) in released_defaults {
        if let Some(value) = section.pointer_mut(path)
            && *value == "auto"
        {
            *value = default;
        }
    }
}
