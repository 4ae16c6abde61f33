//! Cross-origin resource sharing (CORS), as defined by the Fetch standard.
//!
//! `Preflights` ends preflight requests before a route's filters see them. `CorsFilter` writes
//! the CORS headers of every response, including the response to a preflight. The decisions are
//! made by `CorsPolicy`, which depends only on the request's headers.

mod preflight;
mod vary;

use std::sync::Arc;

pub(super) use preflight::Preflights;
use tidegate_http::message::Field;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::message::sink::FieldSink as _;

use super::response::{Response, ResponseSource};
use crate::http::request::Request;
use crate::http::response::reply::Reply;
use crate::plan::cors::{CorsPolicy, has_cors_prefix, is_managed_header};
use crate::plan::http_plan::{HttpOptions, HttpPlan};

pub(in crate::http) struct CorsFilter {
    policy: Arc<CorsPolicy>,
    /// See [`matches_origin`].
    rule_matches_origin: bool,
}

impl CorsFilter {
    /// Returns `None` if `options` has no policy.
    pub(super) fn new(options: &HttpOptions, rule_matches_origin: bool) -> Option<Self> {
        Some(CorsFilter { policy: options.cors.clone()?, rule_matches_origin })
    }

    /// Replaces the response's CORS headers with the policy's headers, and extends `Vary`. This
    /// must run after the filters that add to `Vary` or pass on an auth service's headers.
    pub(super) fn on_response(&self, request: &Request, response: &mut Response<'_>) {
        // Browsers reject a response with two values for `Access-Control-Allow-Origin`.
        response.exempt_from_edits(is_managed_header);
        response.added_headers.retain(|name| !has_cors_prefix(name));
        for field in source_fields(response.source).filter(|field| has_cors_prefix(field.name)) {
            response.edits.to_mut().also_remove([field.name]);
        }
        let is_preflight = response.error() == Some(preflight::no_content());
        if is_preflight {
            // The default list of methods would contradict the policy.
            response.edits.to_mut().also_remove(["Allow"]);
            self.policy.write_preflight(request.head.fields(), &mut response.added_headers);
        } else {
            self.policy.write_response(request.head.fields(), &mut response.added_headers);
        }
        add_vary(response, self.policy.vary(is_preflight, self.rule_matches_origin));
    }
}

/// Whether any route of the rule matches on `Origin`. That header then selects the policy, so even
/// the responses of a policy that allows every origin depend on it.
pub(super) fn matches_origin(plan: &HttpPlan) -> bool {
    plan.matched_headers().any(|name| name.eq_ignore_ascii_case("Origin"))
}

/// Combines `names` with the `Vary` values of the response's source and of other filters in one
/// header, because some caches read only one. A `Vary` from `response_headers` is written later, as
/// a second header line (RFC 9110, section 5.3).
fn add_vary(response: &mut Response<'_>, names: &str) {
    if names.is_empty() {
        return;
    }
    let is_vary = |field: &Field<'_>| names_equal(field.name, "vary");
    let is_replaced = response.edits.replaces("Vary");
    let of_source = source_fields(response.source).filter(|field| !is_replaced && is_vary(field));
    let has_source_value = response.encoding.is_some() || of_source.clone().next().is_some();
    let of_source = of_source.map(|field| field.value);
    let of_filters = response.added_headers.iter().filter(is_vary).map(|field| field.value);
    let of_encoding = response.encoding.as_ref().map(|_| &b"Accept-Encoding"[..]);
    let merged =
        vary::merge(of_source.chain(of_filters).chain(of_encoding).chain([names.as_bytes()]));
    if has_source_value {
        response.edits.to_mut().also_remove(["Vary"]);
    }
    response.added_headers.retain(|name| !names_equal(name, "vary"));
    response.added_headers.add("Vary", &merged);
}

/// The headers that a backend or an auth service sent.
fn source_fields(source: ResponseSource<'_>) -> impl Iterator<Item = Field<'_>> + Clone {
    let (backend, relayed) = match source {
        ResponseSource::Backend(head) => (head.fields, None),
        ResponseSource::Local(Reply::Relayed(relayed)) => (&[][..], Some(relayed.fields.iter())),
        ResponseSource::Local(_) => (&[][..], None),
    };
    backend.iter().copied().chain(relayed.into_iter().flatten())
}
