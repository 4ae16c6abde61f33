//! The verified attributes of a request, as rate limits read them.

use std::borrow::Cow;

use tidegate_limits::request_limits::{PlanSource, Principal};

use crate::http::request::Request;

/// A request that has passed authentication.
pub(in crate::http) struct Authenticated<'a> {
    pub(in crate::http) request: &'a Request,
    /// The user that the auth service named.
    pub(in crate::http) forwarded_user: Option<&'a str>,
}

impl Principal for Authenticated<'_> {
    /// The rate limit key of the authenticated client: the value of `claim`, or the user name if no
    /// claim is given.
    fn key(&self, claim: Option<&str>) -> Option<Cow<'_, str>> {
        let Some(path) = claim else {
            return self.forwarded_user.or_else(|| self.request.user()).map(Cow::Borrowed);
        };
        let token = self.request.token()?;
        let value = token.claims_for(path)?.text(path)?;
        // Equal values from different issuers must not share a quota.
        Some(match token.user_prefix() {
            "" => value,
            prefix => format!("{prefix}{value}").into(),
        })
    }

    fn withholds(&self, claim: &str) -> bool {
        self.request.token().is_some_and(|token| token.withholds(claim))
    }

    /// Whether the token claim or the auth service header that `source` names lists the quota
    /// `plan`.
    fn has_plan(&self, source: &PlanSource, plan: &str) -> bool {
        match source {
            PlanSource::Claim(path) => {
                let claims = self.request.token().and_then(|token| token.claims_for(path));
                claims.is_some_and(|claims| claims.contains(path, plan))
            }
            PlanSource::AuthHeader(_) => {
                let fields = self.request.auth.iter().flat_map(|auth| auth.plan_headers.iter());
                let fields = fields.filter(|field| source.is_auth_header(field.name));
                let mut values = fields.flat_map(|field| field.value.split(|byte| *byte == b','));
                values.any(|value| value.trim_ascii() == plan.as_bytes())
            }
        }
    }
}
