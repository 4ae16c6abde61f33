//! Decides whether the `email` claim of a token counts. Many issuers let a user enter any address.

use tidegate_base::auth::api_keys::parse_flag;
use tidegate_base::auth::jwt::Claims;

use crate::http::oidc::{VERIFICATION_CLAIMS, email_verification};
use crate::plan::jwt_plan::IssuerPlan;
use crate::plan::oidc_plan::OidcPlan;

/// When the `email` claim of a JWT or an API key counts.
#[derive(Clone, Copy)]
pub(super) enum EmailPolicy {
    Always,
    /// Many access tokens have no verification flag.
    UnlessMarkedUnverified,
    IfMarkedVerified,
}

impl EmailPolicy {
    /// The policy for the tokens of `issuer`, on a route with the sign-in `oidc`.
    pub(super) fn of(issuer: &IssuerPlan, oidc: Option<&OidcPlan>) -> Self {
        let sign_in = oidc.map(|oidc| &oidc.client).zip(issuer.policy.issuer.as_deref());
        match sign_in {
            _ if issuer.trusts_email => Self::Always,
            // The provider's tokens follow the rule for its sessions, because a user can obtain either.
            Some((client, name)) if client.is_provider(name) => match client.trusts_email {
                true => Self::Always,
                false => Self::IfMarkedVerified,
            },
            _ => Self::UnlessMarkedUnverified,
        }
    }

    /// Whether `path` selects an address in `claims` that does not count.
    pub(super) fn withholds(self, claims: &Claims, path: &str) -> bool {
        if !is_email(path) {
            return false;
        }
        let counts = match self {
            Self::Always => true,
            Self::UnlessMarkedUnverified => verification(claims) != Some(false),
            Self::IfMarkedVerified => verification(claims) == Some(true),
        };
        let is_present = || claims.text(path).is_some() || claims.header_value(path).is_some();
        !counts && is_present()
    }
}

/// Whether `path` selects the `email` claim or a part of it. The columns of a keys file match in any
/// case.
pub(super) fn is_email(path: &str) -> bool {
    path.split_once('.').map_or(path, |(name, _)| name).eq_ignore_ascii_case("email")
}

/// Whether all flags in `claims` mark the address as verified, or `None` if there is no flag.
fn verification(claims: &Claims) -> Option<bool> {
    if claims.key_id().is_none() {
        return email_verification(claims.as_object());
    }
    let flags = VERIFICATION_CLAIMS.iter().filter_map(|name| claims.text(name));
    flags.map(|flag| parse_flag(&flag) == Some(true)).reduce(|first, second| first && second)
}
