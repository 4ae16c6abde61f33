//! Removes from a copy the headers and parameters that would let the mirror act as the user.

use std::borrow::Cow;

use crate::base::redact::{Syntax, redact_userinfo};
use crate::base::secrecy::looks_secret;
use crate::http::field_name::{Role, is_alias};
use crate::http::header_list::HeaderList;
use crate::http::log_options::LogMask;
use crate::http::sink::FieldSink as _;
use crate::proxy::http::route::Route;
use crate::proxy::http::rule::HttpRule;

use super::copy::RequestCopy;

/// A valid request needs these headers, so they stay even if they are rate limit keys.
const REQUIRED_HEADERS: [&str; 5] =
    ["host", "content-length", "content-type", "content-encoding", "transfer-encoding"];

/// Removes the credentials from `copy`, unless its mirror has `credentials: true`.
pub(super) fn remove(copy: &mut RequestCopy) {
    let (Some(withheld), Some(http)) = (&copy.mirror.plan.withheld, &copy.rule.http) else {
        return;
    };
    let snapshot = copy.worker.snapshot.load();
    let filter = CredentialFilter {
        http,
        route: &copy.route,
        header_mask: LogMask([withheld, &http.secret_names]),
        query_mask: LogMask([&snapshot.log_options.secrets, &http.secret_names]),
    };
    if let Some(query) = &mut copy.head.query {
        let masked = filter.query_mask.query_credentials(query);
        *query = redact_userinfo(&masked, Syntax::Valid).into_owned();
    }
    for fields in copy.trailers.iter_mut().chain([&mut copy.head.fields]) {
        *fields = filter.apply(fields);
    }
}

struct CredentialFilter<'a> {
    http: &'a HttpRule,
    route: &'a Route,
    header_mask: LogMask<'a>,
    query_mask: LogMask<'a>,
}

impl CredentialFilter<'_> {
    fn apply(&self, fields: &HeaderList) -> HeaderList {
        let (mut kept, request_id) = (HeaderList::default(), fields.get("x-request-id"));
        for field in fields.iter() {
            let (name, value) = (field.name, String::from_utf8_lossy(field.value));
            let is_kept = REQUIRED_HEADERS.iter().any(|required| is_alias(name, required))
                || !(self.header_mask.hides_header(name, &value)
                    || self.asserts_identity(name)
                    || Some(field.value) != request_id && self.is_configured_secret(name, &value));
            if is_kept {
                kept.add(name, &self.mask_url(&value, field.value));
            }
        }
        kept
    }

    /// Whether backends accept the header `name` as proof of the client's identity.
    fn asserts_identity(&self, name: &str) -> bool {
        let from_auth = self.route.options.auth.iter().flat_map(|auth| auth.backend_headers());
        let mut names = self.http.identity_headers.user_names().iter().chain(from_auth);
        Role::of(name) == Role::ClientCert || names.any(|known| is_alias(name, known))
    }

    /// Whether `request_headers` wrote a token for the primary backends.
    fn is_configured_secret(&self, name: &str, value: &str) -> bool {
        self.route.request_edits.edits.writes(name) && looks_secret(value)
    }

    /// Masks the credentials in a header such as `Referer`. `text` is the lossy decoding of `raw`.
    fn mask_url<'v>(&self, text: &str, raw: &'v [u8]) -> Cow<'v, [u8]> {
        if !text.contains(['/', '?']) {
            return raw.into();
        }
        let url = redact_userinfo(text, Syntax::Valid);
        let (start, query) =
            url.split_at(url.find(['?', '#']).map_or(url.len(), |index| index + 1));
        let masked = format!("{start}{}", self.query_mask.query_credentials(query));
        if masked == text { raw.into() } else { masked.into_bytes().into() }
    }
}
