//! Collects the inputs of the access log's `add_fields` while a request is served.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::redact::{Mask, SecretNames, Syntax, redact_userinfo};
use tidegate_http::log_options::{AddedFields, LogOptions, VerifiedValues};
use tidegate_http::message::Field;
use tidegate_http::message::field_name::is_alias;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::FieldSink as _;
use tidegate_http::template::Values;

use crate::access_log::RequestDetails;
use crate::http::request::Request;
use crate::rule::Rule;

/// Copies of the headers that the fields use, because both heads are released before a request ends.
pub(in crate::http) struct FieldInputs {
    pub(in crate::http) options: Arc<LogOptions>,
    scheme: &'static str,
    request_headers: HeaderList,
    verified: VerifiedValues,
    /// Locked, because a response is encoded through a shared reference.
    response_headers: Mutex<HeaderList>,
}

impl FieldInputs {
    /// Returns `None` if no fields are added.
    pub(in crate::http) fn new(
        options: &Arc<LogOptions>,
        rule: &Rule,
        request: &Request,
    ) -> Option<Box<Self>> {
        if options.fields.is_empty() {
            return None;
        }
        let used = request.head.fields().filter(|field| {
            options.uses_header(field.name) && !is_reserved(field.name, rule, request)
        });
        Some(Box::new(FieldInputs {
            options: Arc::clone(options),
            scheme: request.origin().scheme.as_str(),
            request_headers: used.collect(),
            verified: VerifiedValues::default(),
            response_headers: Mutex::default(),
        }))
    }

    /// Stores the used claims of `request`, and the used headers that its authentication has set.
    pub(super) fn set_authentication(&mut self, request: &Request) {
        let added = request.edits.added_headers.iter();
        self.request_headers.add_all(added.filter(|field| self.options.uses_header(field.name)));
        let Some(token) = request.token() else { return };
        self.verified.key_id = token.claims().key_id();
        for path in self.options.claims() {
            if let Some(value) = token.claims_for(path).and_then(|claims| claims.text(path)) {
                self.verified.claims.push((Arc::clone(path), value.into_owned()));
            }
        }
    }

    pub(super) fn set_plan(&mut self, plan: String) {
        self.verified.plan = plan;
    }

    /// Stores the used headers that were `sent`, and those `received` from the backend but withheld
    /// from the client.
    pub(in crate::http) fn set_response_headers(
        &self,
        mut sent: HeaderList,
        received: &[Field<'_>],
    ) {
        let is_withheld = |name| self.options.uses_header(name) && sent.get(name).is_none();
        let withheld =
            Vec::from_iter(received.iter().copied().filter(|field| is_withheld(field.name)));
        sent.add_all(withheld);
        *self.response_headers.lock() = sent;
    }

    /// Renders the fields of the finished request. The values of the rule's `limit_keys` are masked.
    pub(super) fn render(
        &self,
        details: &RequestDetails,
        client: IpAddr,
        identity: Option<&str>,
        limit_keys: &SecretNames,
    ) -> AddedFields {
        let (strings, rejected_by) =
            (&details.strings, details.rejected_by.as_deref().unwrap_or(""));
        // A rejected target may be a URL with a password.
        let target = if strings.target().starts_with('/') { strings.target() } else { "" };
        let mut parts = target.splitn(2, '?');
        let values = Values {
            scheme: self.scheme,
            host: &redact_userinfo(strings.host(), Syntax::Malformed),
            path: parts.next().unwrap_or_default(),
            query: parts.next(),
            client,
            geoip: &self.options.geoip,
            identity: identity.unwrap_or_default(),
            request_id: strings.request_id(),
            captures: None,
        };
        let response_headers = self.response_headers.lock();
        let mask = Mask([&self.options.secrets, limit_keys]);
        let headers = [&self.request_headers, &response_headers];
        self.options.render(
            &values,
            headers,
            mask,
            rejected_by,
            details.trace_id.as_ref(),
            &self.verified,
        )
    }
}

/// Whether only this proxy may set the header `name`. In the log, a client's copy would pass for the
/// verified value.
fn is_reserved(name: &str, rule: &Rule, request: &Request) -> bool {
    let of_rule = rule.http.iter().flat_map(|http| http.identity_headers.user_names());
    let auth = request.route.as_ref().and_then(|route| route.options.auth.as_ref());
    let of_route = auth.into_iter().flat_map(|auth| auth.backend_headers());
    of_rule.chain(of_route).any(|reserved| is_alias(name, reserved))
}
