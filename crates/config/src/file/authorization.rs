//! The `authorization:` section.

use tidegate_limits::{ShorthandError, parse_short};

use super::*;
use crate::scalars::BackendName;
use crate::schema::parsers::{identity, short_permission, sni_pattern};

section! {
    struct Authorization {
        default: Option<Permission>
            => guard(Permission::KIND, "clients that match no rule can use every backend");
        #[serde(deserialize_with = "short_or_long")]
        rules: Items<AuthorizationRule> => guard_unless(
            List(&Kind::TextOr(short_permission, AuthorizationRule::KEYS)),
            ("default", Some("deny")),
            "no client is denied",
        );
    }
}

impl Authorization {
    /// The permission of a client that matches no rule. Without `default`, a list of allow rules
    /// denies all other clients.
    pub(crate) fn default_permission(&self) -> Permission {
        let allows = |rule: &AuthorizationRule| rule.action == Some(Permission::Allow);
        let is_allow_list = !self.rules.is_empty() && self.rules.iter().flatten().all(allows);
        self.default.unwrap_or(if is_allow_list { Permission::Deny } else { Permission::Allow })
    }
}

keywords! { enum Permission { Allow = "allow", Deny = "deny" } }

section! {
    struct AuthorizationRule {
        identity: Option<String> => required(Text(identity));
        action: Option<Permission> => required(Permission::KIND);
        backend: Option<Scalar<BackendName>>
            => guard_unless(Text(any::<BackendName>), DENIES, "this allows every backend");
        route: Option<ServerName>
            => guard_unless(Text(sni_pattern), DENIES, "this allows every route");
    }
}

/// An empty value in a deny rule denies more than intended, which is safe.
const DENIES: (&str, Option<&str>) = ("action", Some("deny"));

#[derive(Deserialize)]
#[serde(untagged)]
enum RawRule {
    Shorthand(String),
    Long(AuthorizationRule),
}

impl TryFrom<RawRule> for AuthorizationRule {
    type Error = ShorthandError;

    fn try_from(raw: RawRule) -> Result<Self, ShorthandError> {
        match raw {
            RawRule::Shorthand(text) => parse_short(&text).map(|rule| AuthorizationRule {
                identity: Some(rule.identity),
                action: Some(match rule.action {
                    tidegate_limits::Permission::Allow => Permission::Allow,
                    tidegate_limits::Permission::Deny => Permission::Deny,
                }),
                backend: rule.backend.map(|backend| Scalar(BackendName(backend))),
                route: None,
            }),
            RawRule::Long(rule) => Ok(rule),
        }
    }
}

/// Deserializes authorization rules, each either a mapping or an `IDENTITY-ACTION-BACKEND`
/// string.
fn short_or_long<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Items<AuthorizationRule>, D::Error> {
    let raw = Items::<RawRule>::deserialize(deserializer)?.into_iter();
    let rules = raw.map(|rule| rule.map(AuthorizationRule::try_from).transpose());
    rules.collect::<Result<_, _>>().map_err(serde::de::Error::custom)
}
