//! Finds the credentials in a request, and decides which responses such a request may share.

use serde::{Deserialize, Serialize};
use tidegate_base::common::redact::{Mask, SecretNames, names_secret};

use super::freshness::Freshness;
use super::ignored::IgnoredNames;
use crate::headers::cookie::{forwards_any_cookie, is_cookie_header};
use crate::message::field_name::{is_alias, starts_with_alias};
use crate::message::header_list::Fields;

/// Headers that often are a limit's key or are redacted, but that nearly every request has.
const CLIENT_DESCRIPTIONS: [&str; 14] = [
    "cf-connecting-ip",
    "cloudfront-viewer-address",
    "fastly-client-ip",
    "fly-client-ip",
    "forwarded",
    "host",
    "true-client-ip",
    "user-agent",
    "x-azure-clientip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-forwarded-for",
    "x-real-ip",
];

/// The prefixes of browser headers that are no secrets, but would take the slow path of
/// [`names_secret`] on every cache hit.
const BROWSER_PREFIXES: [&str; 4] =
    ["sec-fetch-", "sec-ch-", "upgrade-insecure-requests", "if-none-match"];

/// The prefixes of the headers in which sign-in proxies in front of tidegate name the user.
const IDENTITY_PREFIXES: [&str; 12] = [
    "cf-access-authenticated-user",
    "remote-email",
    "remote-user",
    "x-amzn-oidc-",
    "x-auth-request-",
    "x-auth-user",
    "x-forwarded-email",
    "x-forwarded-user",
    "x-goog-authenticated-user-",
    "x-ms-client-principal",
    "x-remote-user",
    "x-webauth-user",
];

/// Video players identify each playback in these headers. Their names look secret, but no backend
/// selects a segment by them.
const PLAYBACK_HEADERS: [&str; 2] = ["cmcd-session", "x-playback-session-id"];

/// The request headers that carry credentials on a route.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CredentialNames {
    listed: SecretNames,
    public: Option<IgnoredNames>,
}

impl CredentialNames {
    /// Extends the headers with a secret name by the `listed` headers, and exempts the headers that
    /// match a pattern in `public`.
    pub fn new<'a>(
        listed: impl IntoIterator<Item = &'a str>,
        public: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let is_addition = |name: &&str| {
            !is_secret_by_name(name)
                && !CLIENT_DESCRIPTIONS.iter().any(|known| is_alias(name, known))
        };
        let listed = listed.into_iter().filter(is_addition);
        let mut headers: Vec<Box<str>> =
            listed.map(|name| name.to_ascii_lowercase().into()).collect();
        headers.sort_unstable();
        headers.dedup();
        CredentialNames {
            listed: SecretNames { headers, ..SecretNames::default() },
            public: IgnoredNames::new(public.into_iter().map(str::to_ascii_lowercase)),
        }
    }

    /// A text that is equal on all nodes that have the same names.
    pub fn id(&self) -> String {
        let public = self.public.as_ref().map_or("", IgnoredNames::id);
        format!("{} {public}", self.listed.headers.join(","))
    }

    /// Whether the header `name` carries credentials.
    pub fn contains(&self, name: &str) -> bool {
        let is_secret = Mask([&self.listed, SecretNames::NONE]).lists_header(name)
            || !BROWSER_PREFIXES.iter().any(|prefix| starts_with_alias(name, prefix))
                && is_secret_by_name(name);
        is_secret && !self.is_public(name)
    }

    fn is_public(&self, name: &str) -> bool {
        let public = self.public.as_ref();
        public.is_some_and(|public| public.contains(name.to_ascii_lowercase().as_bytes()))
    }
}

/// The headers of one request from which a backend can learn who the client is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The backend receives the client's `Authorization` header.
    pub has_authorization: bool,
    /// The backend receives a cookie that may belong to a session.
    pub has_cookie: bool,
    /// The names of the other headers, such as `X-Api-Key`.
    pub other_headers: Vec<String>,
}

impl Credentials {
    /// Reads the client's `fields`. The headers that `is_withheld` selects and the cookies that
    /// `is_harmless_cookie` selects do not count.
    pub fn read(
        fields: Fields<'_>,
        names: &CredentialNames,
        is_withheld: impl Fn(&str) -> bool,
        is_harmless_cookie: impl Fn(&[u8]) -> bool,
    ) -> Credentials {
        let mut credentials = Credentials::default();
        let counts = |name: &str| !is_withheld(name) && !names.is_public(name);
        for field in fields {
            if is_cookie_header(&field) {
                credentials.has_cookie |=
                    counts(field.name) && forwards_any_cookie(&field, &is_harmless_cookie);
            } else if field.name.eq_ignore_ascii_case("authorization") {
                credentials.has_authorization |= counts(field.name);
            } else if names.contains(field.name) && !is_withheld(field.name) {
                credentials.other_headers.push(field.name.to_owned());
            }
        }
        credentials
    }

    /// Whether the header `name` is `Cookie` or one of [`Self::other_headers`], and carries
    /// credentials in this request.
    pub fn is_cookie_or_key(&self, name: &str) -> bool {
        self.has_cookie && is_alias(name, "cookie")
            || self.other_headers.iter().any(|known| is_alias(name, known))
    }

    /// Finds the credentials that keep a request from sharing a response with this `freshness`,
    /// which varies by the comma-separated names in `vary`. The same test applies to storing the
    /// request's response, and to serving it a stored response.
    #[inline]
    pub fn conflict(&self, freshness: &Freshness, vary: &str) -> Option<CredentialKind> {
        let varies_by = |name: &str| vary.split(',').any(|known| is_alias(known, name));
        // `Vary` alone is not enough for `Authorization` (RFC 9111, section 3.5).
        let allows_authorization = freshness.allows_authorization
            && (freshness.allows_credentials || varies_by("authorization"));
        if self.has_authorization && !allows_authorization {
            Some(CredentialKind::Authorization)
        } else if freshness.allows_credentials {
            None
        } else if self.has_cookie && (freshness.may_be_personal || !varies_by("cookie")) {
            // A page without a lifetime of its own changes with the session, as a shopping cart does.
            Some(CredentialKind::Cookie)
        } else if !self.other_headers.iter().all(|name| varies_by(name)) {
            Some(CredentialKind::OtherHeader)
        } else {
            None
        }
    }
}

/// Where a request has credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialKind {
    /// In `Authorization`.
    Authorization,
    /// In `Cookie`.
    Cookie,
    /// In one of [`Credentials::other_headers`].
    OtherHeader,
}

fn is_secret_by_name(name: &str) -> bool {
    IDENTITY_PREFIXES.iter().any(|prefix| starts_with_alias(name, prefix))
        || names_secret(name) && !PLAYBACK_HEADERS.iter().any(|known| is_alias(name, known))
}
