//! The `auth.jwt:` section and `require_claims:`.

use std::collections::BTreeMap;

use tidegate_base::auth::jwt::ClaimPath;

use crate::error::{Problem, quote};
use crate::file::*;
use crate::scalars::url::Url;
use crate::schema::parsers::{cookie_name, header_name, non_empty};

section! {
    /// One issuer.
    struct Jwt {
        issuer: Option<String> => required_unless(Text(non_empty), &["jwks_file", "secret_file"]);
        audience: Items<Audience>
            => required(OneOrMore(&Kind::TextOr(claim_value, AnyAudience::KEYS)));
        jwks_url: Option<Scalar<Url>> => optional(Text(any::<Url>));
        jwks_file: Option<PathBuf> => optional(PATH);
        secret_file: Option<PathBuf> => optional(PATH);
        tls: Option<BackendTls> => guard(Section(BackendTls::KEYS), ANY_CA);
        jwks_allow_http: bool => optional(Bool);
        jwks_refresh: Scalar<Duration> = seconds(300) => optional(TIMEOUT);
        jwks_max_stale: Scalar<Duration> = seconds(86_400) => optional(TIMEOUT);
        leeway: Scalar<Duration> = seconds(5) => optional(DURATION);
        header: Option<String> => optional(Text(header_name));
        cookie: Option<String> => optional(Text(cookie_name));
        trust_email: bool => optional(Bool);
        claim_headers: BTreeMap<String, String>
            => optional(Kind::Map(header_name, &Text(claim_path)));
        user_prefix: Option<String> => optional(Verbatim(user_prefix));
    }
}

/// An item of `audience`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum Audience {
    Name(String),
    Any(AnyAudience),
}

section! {
    struct AnyAudience {
        any: Option<bool> => required(Bool);
    }
}

/// The accepted values of each claim.
pub(crate) type RequiredClaims = BTreeMap<String, Items<String>>;

pub(in crate::file) const REQUIRED_CLAIMS: Kind =
    Kind::Map(claim_path, &OneOrMore(&Verbatim(claim_value)));

pub(super) fn claim_path(text: &str) -> Result<(), Problem> {
    ClaimPath::parse(text).map(drop).map_err(|error| {
        let hint = "write a claim such as `sub`, `org.id` or `https://example.com/roles`";
        Problem::new(format!("{} is invalid: {error}", quote(text)), hint)
    })
}

fn claim_value(text: &str) -> Result<(), Problem> {
    non_empty(text.trim())
}

pub(super) fn user_prefix(text: &str) -> Result<(), Problem> {
    if text.contains(|character: char| character.is_control() || character.is_whitespace()) {
        let message = "contains whitespace or a control character";
        return Err(Problem::new(message, "write a prefix such as `partner#`"));
    }
    Ok(())
}
