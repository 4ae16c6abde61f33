//! The `sticky:` section.

use tidegate_http::headers::cookie;

use crate::file::*;
use crate::schema::parsers::{cookie_domain, cookie_name, cookie_path, header_name};

section! {
    struct Sticky {
        by: StickyBy = StickyBy::Cookie => optional(StickyBy::KIND);
        name: String = "tg".to_owned() => optional(Text(cookie_name));
        /// Both 0 and no value mean a session cookie. With 0, it also outlasts every drain.
        ttl: Option<Scalar<Duration>> => optional(DURATION);
        path: String = "/".to_owned() => optional(Text(cookie_path));
        domain: Option<ServerName> => optional(Text(cookie_domain));
        secure: Option<bool> => optional(Bool);
        same_site: SameSite = SameSite::Lax => optional(SameSite::KIND);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum StickyBy {
    Cookie,
    /// The application's cookie with this name.
    SessionCookie(String),
    Client,
    /// The value of the header with this lowercase name.
    Header(String),
    /// Disables the sticky sessions inherited from the rule.
    None,
}

impl StickyBy {
    const KIND: Kind = Words(&[
        Word::Name("cookie"),
        Word::Prefix("cookie:", "\"cookie:NAME\"", cookie_name),
        Word::Name("client"),
        Word::Prefix("header:", "\"header:NAME\"", header_name),
        Word::Name("none"),
    ]);
}

impl From<String> for StickyBy {
    /// Parses `sticky.by`. The schema has already rejected unknown values.
    fn from(text: String) -> Self {
        match text.as_str() {
            "client" => StickyBy::Client,
            "none" => StickyBy::None,
            other => match other.split_once(':') {
                Some(("header", name)) => StickyBy::Header(name.to_ascii_lowercase()),
                Some(("cookie", name)) => StickyBy::SessionCookie(name.to_owned()),
                _ => StickyBy::Cookie,
            },
        }
    }
}

impl From<StickyBy> for String {
    fn from(by: StickyBy) -> Self {
        match by {
            StickyBy::Cookie => "cookie".to_owned(),
            StickyBy::SessionCookie(name) => format!("cookie:{name}"),
            StickyBy::Client => "client".to_owned(),
            StickyBy::Header(name) => format!("header:{name}"),
            StickyBy::None => "none".to_owned(),
        }
    }
}

keywords! { enum SameSite { Strict = "strict", Lax = "lax", None = "none" } }

impl From<SameSite> for cookie::SameSite {
    fn from(same_site: SameSite) -> Self {
        match same_site {
            SameSite::Strict => cookie::SameSite::Strict,
            SameSite::Lax => cookie::SameSite::Lax,
            SameSite::None => cookie::SameSite::None,
        }
    }
}
