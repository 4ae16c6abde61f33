//! The `sticky:` section.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Scalar, ServerName, seconds};
use crate::http::cookie;

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Sticky {
    pub(in crate::config) by: StickyBy,
    pub(in crate::config) name: String,
    /// 0 means a session cookie.
    pub(in crate::config) ttl: Scalar<Duration>,
    pub(in crate::config) path: String,
    pub(in crate::config) domain: Option<ServerName>,
    pub(in crate::config) secure: Option<bool>,
    pub(in crate::config) same_site: SameSite,
}

impl Default for Sticky {
    fn default() -> Self {
        Sticky {
            by: StickyBy::Cookie,
            name: "tg".to_owned(),
            ttl: seconds(3600),
            path: "/".to_owned(),
            domain: None,
            secure: None,
            same_site: SameSite::Lax,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub(in crate::config) enum StickyBy {
    Cookie,
    Client,
    /// The value of the header with this lowercase name.
    Header(String),
    /// Disables the sticky sessions inherited from the rule.
    None,
}

impl From<String> for StickyBy {
    /// The schema has already rejected any other value.
    fn from(text: String) -> Self {
        match text.as_str() {
            "client" => StickyBy::Client,
            "none" => StickyBy::None,
            other => match other.strip_prefix("header:") {
                Some(name) => StickyBy::Header(name.to_ascii_lowercase()),
                None => StickyBy::Cookie,
            },
        }
    }
}

impl From<StickyBy> for String {
    fn from(by: StickyBy) -> Self {
        match by {
            StickyBy::Cookie => "cookie".to_owned(),
            StickyBy::Client => "client".to_owned(),
            StickyBy::Header(name) => format!("header:{name}"),
            StickyBy::None => "none".to_owned(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum SameSite {
    Strict,
    Lax,
    None,
}

impl From<SameSite> for cookie::SameSite {
    fn from(written: SameSite) -> Self {
        match written {
            SameSite::Strict => cookie::SameSite::Strict,
            SameSite::Lax => cookie::SameSite::Lax,
            SameSite::None => cookie::SameSite::None,
        }
    }
}
