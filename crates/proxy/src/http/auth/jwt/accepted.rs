//! The verified JWT, API key or session of a request.

use std::sync::Arc;

use tidegate_base::auth::jwt::{Claims, VerifiedToken};

use super::email::{EmailPolicy, is_email};
use crate::http::oidc::OpenSession;

/// A token that authenticates a request.
pub(in crate::http) struct AcceptedToken {
    pub(super) credential: Credential,
    user_prefix: Option<Arc<str>>,
    prefixed_user: Option<String>,
}

pub(super) enum Credential {
    /// `issuer` is an index into the issuers of the route's plan.
    Jwt {
        token: Arc<VerifiedToken>,
        issuer: usize,
        email: EmailPolicy,
    },
    ApiKey(Claims),
    Session(Arc<OpenSession>),
}

impl AcceptedToken {
    pub(super) fn new(credential: Credential, user_prefix: Option<Arc<str>>) -> Arc<Self> {
        let parts = user_prefix.as_deref().zip(credential.user());
        let prefixed_user = parts.map(|(prefix, user)| [prefix, user].concat());
        Arc::new(AcceptedToken { credential, user_prefix, prefixed_user })
    }

    /// All claims, including an unverified `email`.
    pub(in crate::http) fn claims(&self) -> &Claims {
        match &self.credential {
            Credential::Jwt { token, .. } => token.claims(),
            Credential::ApiKey(claims) => claims,
            Credential::Session(session) => &session.claims,
        }
    }

    /// The claims from which to read `path`, or `None` if that claim is withheld.
    pub(in crate::http) fn claims_for(&self, path: &str) -> Option<&Claims> {
        (!self.withholds(path)).then(|| self.claims())
    }

    /// Whether `path` selects an unverified `email`, which nothing may use.
    pub(in crate::http) fn withholds(&self, path: &str) -> bool {
        match &self.credential {
            Credential::Jwt { token, email, .. } => email.withholds(token.claims(), path),
            Credential::ApiKey(claims) => {
                EmailPolicy::UnlessMarkedUnverified.withholds(claims, path)
            }
            Credential::Session(session) => session.has_unverified_email && is_email(path),
        }
    }

    pub(in crate::http) fn session(&self) -> Option<&OpenSession> {
        let Credential::Session(session) = &self.credential else { return None };
        Some(session)
    }

    /// The `sub` claim or the key's user, after the prefix.
    pub(in crate::http) fn user(&self) -> Option<&str> {
        self.prefixed_user.as_deref().or(self.credential.user())
    }

    /// The text that separates this issuer's rate limit keys from other issuers' keys.
    pub(in crate::http) fn user_prefix(&self) -> &str {
        self.user_prefix.as_deref().unwrap_or_default()
    }
}

impl Credential {
    fn user(&self) -> Option<&str> {
        match self {
            Credential::Jwt { token, .. } => token.subject(),
            Credential::ApiKey(claims) => claims.key_user(),
            Credential::Session(session) => Some(&session.subject),
        }
    }
}
