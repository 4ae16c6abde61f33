//! Token auth: looks up a request's API key, or finds the issuer that accepts its JWT and verifies
//! the signature.

mod accepted;
mod counters;
mod email;
mod location;
mod route_limits;
mod throttle;

use std::net::IpAddr;
use std::sync::Arc;

pub(in crate::http) use accepted::AcceptedToken;
use accepted::Credential;
pub(super) use counters::JwtCounters;
use email::EmailPolicy;
use location::find_token;
use parking_lot::Mutex;
pub(in crate::http) use route_limits::RouteLimits;
use throttle::SignatureThrottle;
use tidegate_base::auth::api_keys::{KeyTable, Revocations};
use tidegate_base::auth::jwt::{
    ClaimPath, ClaimRequirement, Claims, TokenCache, TokenError, UnverifiedToken, VerifiedToken,
};
use tidegate_base::common::time;
use tidegate_http::message::Field;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::FieldSink as _;

use crate::http::oidc::{OidcClient, OpenSession};
use crate::jwt_keys::{KeyRegistry, KeySource, KeySourcePlan};
use crate::plan::jwt_plan::{ApiKeySource, ApiKeysPlan, JwtPlan, TokenLocation};

/// Longer API keys are hashed only after the rate limits by address have admitted the request.
const MAX_EARLY_KEY_LEN: usize = 256;

/// The running state of a route's `auth.jwt`, `auth.api_keys` and `auth.oidc`.
pub(in crate::http) struct JwtAuth {
    plan: JwtPlan,
    /// The keys of each issuer of `plan`.
    keys: Vec<KeySource>,
    /// When the `email` of each issuer of `plan` counts.
    email_policies: Vec<EmailPolicy>,
    /// The API keys, if they come from a store.
    stored_keys: Option<Arc<KeyTable>>,
    /// The distinct token locations of all issuers.
    locations: Vec<TokenLocation>,
    cache: Arc<TokenCache>,
    revocations: Arc<Revocations>,
    /// Shared by all verifiers of the rule.
    throttle: Arc<Mutex<SignatureThrottle>>,
    pub(in crate::http) counters: Arc<JwtCounters>,
    pub(in crate::http) oidc: Option<Arc<OidcClient>>,
}

/// A token that is valid if its signature is.
pub(in crate::http) struct PendingToken {
    token: UnverifiedToken,
    /// The indexes of the issuers that accept its claims. There are several while a secret is rotated.
    issuers: Vec<usize>,
}

impl JwtAuth {
    /// Creates the verifier for `plan`. It shares the counters of `sibling`, which is another or an
    /// earlier verifier of the same rule.
    pub(super) fn new(
        plan: &JwtPlan,
        registry: &Arc<KeyRegistry>,
        cache: &Arc<TokenCache>,
        revocations: &Arc<Revocations>,
        oidc: Option<Arc<OidcClient>>,
        sibling: Option<&JwtAuth>,
    ) -> Self {
        let mut locations = Vec::new();
        for location in plan.locations() {
            if !locations.contains(location) {
                locations.push(location.clone());
            }
        }
        let stored_keys = plan.api_keys.as_ref().and_then(|keys| match &keys.source {
            ApiKeySource::Store(name) => Some(registry.stores.table(name)),
            ApiKeySource::File(_) => None,
        });
        let issuers = plan.issuers.iter();
        let email_policies = issuers.map(|issuer| EmailPolicy::of(issuer, plan.oidc.as_deref()));
        JwtAuth {
            email_policies: email_policies.collect(),
            plan: plan.clone(),
            oidc,
            stored_keys,
            keys: plan.issuers.iter().map(|issuer| registry.source(&issuer.keys)).collect(),
            locations,
            cache: Arc::clone(cache),
            revocations: Arc::clone(revocations),
            throttle: sibling.map(|sibling| Arc::clone(&sibling.throttle)).unwrap_or_default(),
            counters: sibling.map(|sibling| Arc::clone(&sibling.counters)).unwrap_or_default(),
        }
    }

    /// Whether the request presents a token, valid or not.
    pub(in crate::http) fn has_token(&self, fields: &[Field<'_>]) -> bool {
        find_token(&self.locations, fields) != Err(TokenError::Missing)
    }

    /// Accepts the request's token if it is valid and needs no signature check, because it is an API
    /// key or a cached JWT.
    pub(in crate::http) fn accept_known(
        &self,
        fields: &[Field<'_>],
        limits: RouteLimits<'_>,
        now_ms: u64,
    ) -> Option<Arc<AcceptedToken>> {
        let text = find_token(&self.locations, fields).ok()?;
        if text.len() <= MAX_EARLY_KEY_LEN
            && let Some(key) = self.look_up_api_key(text, fields, limits, now_ms).ok()?
        {
            return Some(key);
        }
        let token = self.cache.get(text)?;
        let issuer = (0..self.keys.len()).find(|&issuer| {
            self.check(issuer, token.claims(), fields, now_ms).is_ok()
                && self.keys[issuer].with_keys(|keys| token.is_signed_by(keys)) == Some(true)
        })?;
        Some(self.accept(token, issuer))
    }

    /// Wraps a session that the caller has found valid.
    pub(in crate::http) fn accept_session(&self, session: Arc<OpenSession>) -> Arc<AcceptedToken> {
        let user_prefix = self.plan.oidc.as_ref().and_then(|oidc| oidc.user_prefix.clone());
        AcceptedToken::new(Credential::Session(session), user_prefix)
    }

    pub(in crate::http) fn required_claims(&self) -> &[ClaimRequirement] {
        &self.plan.required_claims
    }

    /// The kinds of credentials that the route accepts, for `tidegate explain`.
    pub(in crate::http) fn description(&self) -> &'static str {
        match self.plan.api_keys {
            None => "JWT",
            Some(_) if self.plan.issuers.is_empty() => "API key",
            Some(_) => "API key or JWT",
        }
    }

    /// The settings of `auth.api_keys`.
    pub(in crate::http) fn api_keys(&self) -> Option<&ApiKeysPlan> {
        self.plan.api_keys.as_ref()
    }

    /// Looks up the request's API key. Returns `None` if the token must be verified as a JWT instead.
    pub(in crate::http) fn verify_api_key(
        &self,
        fields: &[Field<'_>],
        limits: RouteLimits<'_>,
        now_ms: u64,
    ) -> Result<Option<Arc<AcceptedToken>>, TokenError> {
        self.look_up_api_key(find_token(&self.locations, fields)?, fields, limits, now_ms)
    }

    /// Like [`Self::verify_api_key`], for the token `text` that was found in `fields`.
    fn look_up_api_key(
        &self,
        text: &[u8],
        fields: &[Field<'_>],
        limits: RouteLimits<'_>,
        now_ms: u64,
    ) -> Result<Option<Arc<AcceptedToken>>, TokenError> {
        let Some(plan) = &self.plan.api_keys else { return Ok(None) };
        if !self.is_in_key_header(plan, fields) {
            return Ok(None);
        }
        let is_expired =
            matches!(&plan.source, ApiKeySource::File(file) if file.expiry.has_passed());
        let claims = match &plan.source {
            ApiKeySource::File(_) if is_expired => None,
            ApiKeySource::File(file) => file.keys.verify_unless_revoked(text, &self.revocations),
            ApiKeySource::Store(_) => {
                self.stored_keys.as_ref().and_then(|keys| keys.verify(text, &self.revocations))
            }
        };
        let Some(claims) = claims else {
            // The parts of a JWT are separated by dots.
            let may_be_jwt = !self.plan.issuers.is_empty() && text.contains(&b'.');
            return match &self.stored_keys {
                _ if may_be_jwt => Ok(None),
                _ if is_expired => Err(TokenError::ApiKeysUnavailable),
                Some(keys) if keys.is_incomplete() => Err(TokenError::ApiKeysUnavailable),
                _ => Err(TokenError::UnknownApiKey),
            };
        };
        if claims.is_expired(now_ms) {
            return Err(TokenError::ExpiredApiKey);
        }
        if claims.inactive_marks(now_ms).any(|name| !self.uses_key_claim(plan, limits, name)) {
            return Err(TokenError::InactiveApiKey);
        }
        Ok(Some(AcceptedToken::new(Credential::ApiKey(claims), plan.user_prefix.clone())))
    }

    /// Whether the route or its backends decide what the API key's claim `name` means.
    fn uses_key_claim(&self, keys: &ApiKeysPlan, limits: RouteLimits<'_>, name: &str) -> bool {
        let required = self.plan.required_claims.iter().map(|claim| claim.path.as_str());
        let forwarded = keys.claim_headers.iter().map(|(_, path)| path.as_str());
        required.chain(forwarded).any(|path| path.eq_ignore_ascii_case(name))
            || limits.used_claims().any(|path| path.eq_ignore_ascii_case(name))
    }

    /// Parses the request's token, and runs every check that needs no key.
    pub(in crate::http) fn parse(
        &self,
        fields: &[Field<'_>],
        now_ms: u64,
    ) -> Result<PendingToken, TokenError> {
        let token = UnverifiedToken::parse(find_token(&self.locations, fields)?)?;
        let (mut issuers, mut error) = (Vec::new(), TokenError::WrongIssuer);
        for issuer in 0..self.keys.len() {
            // The client gets the error of the issuer that came closest to accepting the token.
            match (self.check(issuer, token.untrusted_claims(), fields, now_ms), error) {
                (Ok(()), _) => issuers.push(issuer),
                (Err(TokenError::WrongIssuer), _) => {}
                (Err(closer), TokenError::WrongIssuer | TokenError::WrongAudience) => {
                    error = closer
                }
                (Err(_), _) => {}
            }
        }
        if issuers.is_empty() { Err(error) } else { Ok(PendingToken { token, issuers }) }
    }

    /// Whether `client` has just sent too many invalid signatures to have another verified.
    pub(in crate::http) fn is_throttled(&self, client: IpAddr) -> bool {
        self.throttle.lock().is_throttled(client, time::now())
    }

    /// Verifies the signature. Any failure may mean that the issuer has rotated its keys, so it
    /// triggers a rate-limited fetch.
    pub(in crate::http) async fn verify(
        &self,
        pending: &PendingToken,
        client: IpAddr,
    ) -> Result<Arc<AcceptedToken>, TokenError> {
        self.counters.count_verification();
        let mut result = self.verify_with_current_keys(pending, client);
        for &issuer in &pending.issuers {
            let Some(&error) = result.as_ref().err() else { break };
            // Another request's fetch may just have ended, and repeating a key lookup is cheap.
            if self.keys[issuer].refetch().await || error != TokenError::BadSignature {
                result = self.verify_with_current_keys(pending, client);
            }
        }
        result
    }

    /// Checks `require_claims` and the keys of `limits`, and adds the issuer's `claim_headers` to
    /// `backend_headers`.
    pub(in crate::http) fn authorize(
        &self,
        token: &AcceptedToken,
        limits: RouteLimits<'_>,
        backend_headers: &mut HeaderList,
    ) -> Result<(), TokenError> {
        let claim_headers = match (&token.credential, &self.plan.api_keys, &self.plan.oidc) {
            (Credential::Jwt { issuer, .. }, ..) => &self.plan.issuers[*issuer].claim_headers,
            (Credential::ApiKey(_), Some(keys), _) => &keys.claim_headers,
            (Credential::ApiKey(_), None, _) => return Err(TokenError::UnknownApiKey),
            (Credential::Session(session), _, Some(oidc)) if session.has_allowed_domain(oidc) => {
                &oidc.claim_headers
            }
            (Credential::Session(_), ..) => return Err(TokenError::InsufficientClaims),
        };
        let is_withheld = |path: &str| token.withholds(path);
        self.authorize_claims(token.claims(), is_withheld, limits, claim_headers, backend_headers)
    }

    /// Predicts the result of [`Self::authorize`] if the signature is valid, for `tidegate explain`.
    /// Returns `None` unless `is_unavailable` is true for the keys of one of the token's issuers.
    pub(in crate::http) fn preview_without_keys(
        &self,
        pending: &PendingToken,
        is_unavailable: impl Fn(&KeySourcePlan) -> bool,
        limits: RouteLimits<'_>,
        backend_headers: &mut HeaderList,
    ) -> Option<Result<(), TokenError>> {
        let mut issuers = pending.issuers.iter().copied();
        let issuer = issuers.find(|&issuer| is_unavailable(&self.plan.issuers[issuer].keys))?;
        let claim_headers = &self.plan.issuers[issuer].claim_headers;
        let claims = pending.token.untrusted_claims();
        let is_withheld = |path: &str| self.email_policies[issuer].withholds(claims, path);
        Some(self.authorize_claims(claims, is_withheld, limits, claim_headers, backend_headers))
    }

    /// Whether the token that the request presents is in the header for API keys.
    fn is_in_key_header(&self, plan: &ApiKeysPlan, fields: &[Field<'_>]) -> bool {
        self.locations.len() == 1
            || find_token(std::slice::from_ref(&plan.location), fields).is_ok()
    }

    /// Checks the claims that the route needs, and adds the `claim_headers` to `backend_headers`.
    fn authorize_claims(
        &self,
        claims: &Claims,
        is_withheld: impl Fn(&str) -> bool,
        limits: RouteLimits<'_>,
        claim_headers: &[(String, ClaimPath)],
        backend_headers: &mut HeaderList,
    ) -> Result<(), TokenError> {
        let required_claims = &self.plan.required_claims;
        if !required_claims.iter().all(|required| required.is_met(claims)) {
            return Err(TokenError::InsufficientClaims);
        }
        if required_claims.iter().any(|claim| is_withheld(claim.path.as_str()))
            || limits.enforced_keys().any(&is_withheld)
        {
            return Err(TokenError::UnverifiedEmail);
        }
        for (name, path) in claim_headers.iter().filter(|(_, path)| !is_withheld(path.as_str())) {
            if let Some(value) = claims.header_value(path.as_str()) {
                backend_headers.add(name, value.as_bytes());
            }
        }
        Ok(())
    }

    /// Checks `claims` against the policy of `issuer`, and that the token is in one of its locations.
    fn check(
        &self,
        issuer: usize,
        claims: &Claims,
        fields: &[Field<'_>],
        now_ms: u64,
    ) -> Result<(), TokenError> {
        let issuer = &self.plan.issuers[issuer];
        issuer.policy.check(claims, now_ms)?;
        // `self.locations` combines all issuers, so an issuer with as many accepts all of them.
        if issuer.locations.len() < self.locations.len() {
            find_token(&issuer.locations, fields).map_err(|_| TokenError::WrongIssuer)?;
        }
        Ok(())
    }

    /// Verifies the signature without fetching keys. A valid token is cached, and a bad signature
    /// counts toward the throttling of `client`.
    fn verify_with_current_keys(
        &self,
        pending: &PendingToken,
        client: IpAddr,
    ) -> Result<Arc<AcceptedToken>, TokenError> {
        let result = self.check_signature(pending);
        if let Ok(accepted) = &result
            && let Credential::Jwt { token, .. } = &accepted.credential
        {
            self.cache.insert(Arc::clone(token));
        } else if matches!(result, Err(TokenError::BadSignature)) {
            self.throttle.lock().record_failure(client, time::now());
        }
        result
    }

    /// Verifies the signature with the current keys, and changes no state.
    pub(in crate::http) fn check_signature(
        &self,
        pending: &PendingToken,
    ) -> Result<Arc<AcceptedToken>, TokenError> {
        let mut error = TokenError::UnknownKey;
        for &issuer in &pending.issuers {
            let result = self.keys[issuer].with_keys(|keys| pending.token.verify(keys));
            match result.unwrap_or(Err(TokenError::KeysUnavailable)) {
                Ok(token) => return Ok(self.accept(Arc::new(token), issuer)),
                Err(TokenError::UnknownKey) => {}
                // A failed signature check must count against the client, which a 503 would not.
                Err(_) if error == TokenError::BadSignature => {}
                Err(other) => error = other,
            }
        }
        Err(error)
    }

    fn accept(&self, token: Arc<VerifiedToken>, issuer: usize) -> Arc<AcceptedToken> {
        let user_prefix = self.plan.issuers[issuer].user_prefix.clone();
        let email = self.email_policies[issuer];
        AcceptedToken::new(Credential::Jwt { token, issuer, email }, user_prefix)
    }
}
